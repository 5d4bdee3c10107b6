"""Runs a command as root in a QEMU guest with another kernel, beside a cluster whose nodes run on the host.

The guest sees the host's files, but its changes to them are lost, except in the directory $GUEST_SHARED.
$DFS_PROGRAM names the program and $DFS_CLUSTER the cluster. `cargo xtask kernels` prepares the kernels.
"""

import argparse
import contextlib
import ipaddress
import json
import lzma
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import remote
from cluster import Cluster
from verdict import Failure

HERE = Path(__file__).resolve().parent
BOOT_MODULES = ["virtio_pci", "virtio_net", "9pnet_virtio", "9p", "overlay", "fuse"]
# Without wrappers such as pyenv's, because an emulated processor starts programs slowly.
GUEST_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
MOUNTS = {"DFS_TEST_MOUNT": "/run/m1", "DFS_TEST_MOUNT2": "/run/m2"}
# Names the file in which `skip_test` lists tests.
SKIPPED_TESTS = "DFS_TEST_SKIPPED"
TAP = "guest0"
# The last byte of the guest's address. `dfs up --netns` gives lower ones to the nodes.
GUEST_NUMBER = 250
BOOT_DEADLINE_S = 900
KERNEL_ARGUMENTS = [
    "console=ttyS0",
    "quiet",
    "panic=-1",
    "mitigations=off",
    "cryptomgr.notests",
    "init_on_alloc=0",
    # QEMU translates a program again if it runs at another address.
    "norandmaps",
    # On a busy host, the kernel would measure its timers wrongly, and mistake pauses for lock-ups.
    "clocksource=hpet",
    "no_timer_check",
    "nowatchdog",
    "rcupdate.rcu_cpu_stall_suppress=1",
]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kernel", type=Path, required=True, help="the files of a kernel package and busybox-static")
    parser.add_argument("--program", type=Path, required=True, help="the dfs program")
    parser.add_argument("--namenodes", type=int, choices=[1, 3], default=1)
    parser.add_argument("--mounts", type=int, choices=[0, 1, 2], default=2, help="$DFS_TEST_MOUNT, $DFS_TEST_MOUNT2")
    parser.add_argument("--cpus", type=int, default=1)
    parser.add_argument("--deadline", type=int, default=9000, metavar="SECONDS")
    parser.add_argument("--keep", action="store_true", help="keep the logs also after a success")
    parser.add_argument("command", nargs="+")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("the guest needs root, for its network")
    options.kernel, options.program = options.kernel.resolve(strict=True), options.program.resolve(strict=True)
    return options


def run(*command: str | Path, data: bytes = b"", cwd: Path | None = None) -> bytes:
    done = subprocess.run(command, input=data, cwd=cwd, capture_output=True, timeout=BOOT_DEADLINE_S, check=False)
    if done.returncode != 0:
        raise Failure(f"`{shlex.join(map(str, command))}` ended with {done.returncode}: {done.stderr.decode().strip()}")
    return done.stdout


def isolate() -> None:
    """Restarts this script as the first process of new namespaces, so that everything it starts ends with it."""
    if os.getpid() != 1:
        namespaces = ["--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("setpriv", ["setpriv", "--pdeathsig=KILL", "unshare", *namespaces, *sys.orig_argv])
    # A copy of another test's mount would keep it alive after that test has unmounted it.
    for line in reversed(Path("/proc/self/mounts").read_text().splitlines()):
        source, target, kind = line.split()[:3]
        if kind == "fuse.dfs" or (source.startswith("/dev/loop") and target.startswith(tempfile.gettempdir())):
            subprocess.run(["umount", "--lazy", "--no-canonicalize", "-i", target], capture_output=True, check=False)
    run("mount", "-t", "sysfs", "sys", "/sys")
    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "netns", "/run/netns")
    run("ip", "link", "set", "lo", "up")


def connect_tap() -> ipaddress.IPv4Address:
    """Adds the guest's device to the cluster's bridge, and returns the host's address there."""
    devices = json.loads(run("ip", "-json", "-4", "address", "show"))
    bridge = next(device for device in devices if device["ifname"].startswith("dfs"))
    run("ip", "tuntap", "add", TAP, "mode", "tap")
    run("ip", "link", "set", TAP, "master", bridge["ifname"], "up")
    return ipaddress.IPv4Address(bridge["addr_info"][0]["local"])


def write_initramfs(kernel: Path, shared: Path, address: ipaddress.IPv4Address) -> None:
    root, busybox = shared / "initramfs.d", kernel / "bin/busybox"
    for name in ("bin", "modules"):
        (root / name).mkdir(parents=True)
    shutil.copy(busybox, root / "bin")
    shutil.copy(HERE / "guest_init.sh", root / "init")
    (root / "init").chmod(0o755)
    settings = {"address": address, "kernel": kernel, "shared": shared, "main": HERE / "guest_main.py"}
    (root / "settings").write_text("".join(f"{name}={shlex.quote(str(value))}\n" for name, value in settings.items()))
    release = next((kernel / "lib/modules").iterdir()).name
    steps = run("modprobe", "-C", "/dev/null", "-d", kernel, "-S", release, "--show-depends", "-a", *BOOT_MODULES)
    files = [line.removeprefix("insmod ").strip() for line in steps.decode().splitlines() if line.startswith("insmod")]
    for number, file in enumerate(dict.fromkeys(files)):
        content = Path(file).read_bytes()
        (root / f"modules/{number:02}.ko").write_bytes(lzma.decompress(content) if file.endswith(".xz") else content)
    names = "".join(f"{path.relative_to(root)}\n" for path in sorted(root.rglob("*")))
    (shared / "initramfs").write_bytes(run(busybox, "cpio", "-o", "-H", "newc", data=names.encode(), cwd=root))
    shutil.rmtree(root)


def write_job(options: argparse.Namespace, shared: Path, host: ipaddress.IPv4Address) -> None:
    environment = {name: value for name, value in os.environ.items() if name.startswith(("DFS_", "RUST_"))}
    environment |= {"PATH": GUEST_PATH, "HOME": "/root", "LANG": "C.UTF-8"}
    environment |= {"GUEST_SHARED": str(shared), "GUEST_HOST": str(host)}
    environment |= {"DFS_PROGRAM": str(options.program), "DFS_CLUSTER": str(shared / "data/cluster.toml")}
    if SKIPPED_TESTS in environment:
        environment[SKIPPED_TESTS] = str(shared / "skipped")
    mounts = dict(list(MOUNTS.items())[: options.mounts])
    job = {"command": options.command, "directory": os.getcwd(), "mounts": list(mounts.values())}
    (shared / "job.json").write_text(json.dumps(job | {"environment": environment | mounts}))


def kernel_image(kernel: Path, shared: Path) -> Path:
    """The host unpacks a kernel that is compressed with xz, because the guest would take much longer."""
    image = next(kernel.glob("boot/vmlinuz-*"))
    content = image.read_bytes()
    # The fields `setup_sects` and `payload_offset` of the x86 boot protocol.
    payload = content[(content[0x1F1] + 1) * 512 + int.from_bytes(content[0x248:0x24C], "little") :]
    if not payload.startswith(b"\xfd7zXZ"):
        return image
    (shared / "vmlinux").write_bytes(lzma.LZMADecompressor().decompress(payload))
    return shared / "vmlinux"


def qemu_command(options: argparse.Namespace, shared: Path) -> list[str]:
    export = "local,security_model=passthrough,multidevs=remap"
    arguments = [
        # The guest is faster without these features, which are costly to emulate.
        ("-cpu", "max,-avx,-avx2,-fma,-la57,-erms,-smap,-mpx,-pku"),
        ("-accel", "tcg,thread=multi"),
        ("-smp", options.cpus),
        ("-m", "2G"),
        ("-display", "none"),
        ("-serial", f"file:{shared}/console.log"),
        ("-kernel", kernel_image(options.kernel, shared)),
        ("-initrd", shared / "initramfs"),
        ("-append", " ".join(KERNEL_ARGUMENTS)),
        ("-virtfs", f"{export},mount_tag=host,path=/,readonly=on"),
        ("-virtfs", f"{export},mount_tag=shared,path={shared}"),
        ("-netdev", f"tap,id=net,ifname={TAP},script=no,downscript=no"),
        ("-device", "virtio-net-pci,netdev=net,romfile="),
    ]
    return ["qemu-system-x86_64", "-nodefaults", "-no-reboot", *(str(word) for pair in arguments for word in pair)]


def boot(options: argparse.Namespace, shared: Path) -> int:
    """Shows the command's output while it runs, and returns its exit code."""
    start = time.monotonic()
    (shared / "output").touch()
    # With a small share of a busy host, the guest's mounts would miss their deadlines and lose their sessions.
    qemu = subprocess.Popen(["nice", "-n", "-10", *qemu_command(options, shared)], stdin=subprocess.DEVNULL)
    try:
        with (shared / "output").open("rb") as output:
            while True:
                has_ended = qemu.poll() is not None
                sys.stdout.buffer.write(output.read())
                sys.stdout.buffer.flush()
                if has_ended:
                    break
                limit = options.deadline if (shared / "booted").exists() else min(options.deadline, BOOT_DEADLINE_S)
                if time.monotonic() - start > limit:
                    raise Failure(f"the guest has not finished after {limit} s")
                time.sleep(0.2)
    finally:
        qemu.kill()
        qemu.wait()
    if not (shared / "status").exists():
        raise Failure(f"the guest stopped before its command ended, and QEMU ended with {qemu.returncode}")
    return int((shared / "status").read_text())


def main() -> int:
    options = parse_arguments()
    os.environ["PATH"] += f":{GUEST_PATH}"
    isolate()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    shared = Path(tempfile.mkdtemp(prefix="dfs-guest-")).resolve()
    shared.chmod(0o755)
    (shared / "log").mkdir()
    cluster, status = Cluster(options.program, shared, mounts=0, tiny_caches=False), 1
    try:
        sizes = [f"--namenodes={options.namenodes}", "--datanodes=3"]
        cluster.run("up", f"--dir={cluster.data}", "--netns", *sizes)
        host = connect_tap()
        remote.serve(cluster, str(host))
        write_initramfs(options.kernel, shared, host - 1 + GUEST_NUMBER)
        write_job(options, shared, host)
        status = boot(options, shared)
        if (shared / "skipped").exists():
            with open(os.environ[SKIPPED_TESTS], "a") as skipped:
                skipped.write((shared / "skipped").read_text())
    except Failure as error:
        print(f"error: {error}", file=sys.stderr)
    finally:
        with contextlib.suppress(Failure):
            cluster.stop()
        for folder in shared.glob("data/[nd]n[0-9]"):
            shutil.rmtree(folder, ignore_errors=True)
        (shared / "vmlinux").unlink(missing_ok=True)
        if status == 0 and not options.keep:
            shutil.rmtree(shared)
        else:
            print(f"The logs of the nodes, the mounts and the guest's kernel are in {shared}", file=sys.stderr)
    return status


if __name__ == "__main__":
    sys.exit(main())
