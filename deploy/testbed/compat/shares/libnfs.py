"""libnfs.py URL mkdir|put|get|link|chmod PATH: one operation through libnfs, whose own tools cannot replace a file or
create a directory. The data, the new name of a link or the mode is on standard input or output."""

import os
import sys
from ctypes import CDLL, POINTER, byref, c_char_p, c_uint64, c_void_p, create_string_buffer

BLOCK = 256 << 10


def main(url: bytes, action: bytes, path: bytes) -> None:
    library = CDLL("libnfs.so.13")
    library.nfs_init_context.restype = c_void_p
    library.nfs_parse_url_dir.restype = POINTER(c_char_p)
    library.nfs_get_error.restype = c_char_p
    context, file = c_void_p(library.nfs_init_context()), c_void_p()

    def call(function: str, *arguments: object) -> int:
        result = library[f"nfs_{function}"](context, *arguments)
        if result < 0:
            sys.exit(f"{function}: {library.nfs_get_error(context)}")
        return result

    server, export = library.nfs_parse_url_dir(context, url)[:2]
    library.nfs_set_autoreconnect(context, 0)
    call("mount", server, export)
    if action == b"mkdir":
        call("mkdir", path)
        return
    if action == b"chmod":
        call("chmod", path, int(sys.stdin.read()))
        return
    if action == b"link":
        call("link", path, sys.stdin.buffer.read())
        return
    if action == b"put":
        if library.nfs_open(context, path, os.O_WRONLY | os.O_TRUNC, byref(file)) < 0:
            print(library.nfs_get_error(context), file=sys.stderr)
            call("create", path, os.O_WRONLY, 0o664, byref(file))
        while block := sys.stdin.buffer.read(BLOCK):
            assert call("write", file, c_uint64(len(block)), block) == len(block)
    else:
        call("open", path, os.O_RDONLY, byref(file))
        buffer = create_string_buffer(BLOCK)
        while length := call("read", file, c_uint64(BLOCK), buffer):
            sys.stdout.buffer.write(buffer.raw[:length])
    call("close", file)


if __name__ == "__main__":
    main(*map(os.fsencode, sys.argv[1:]))
