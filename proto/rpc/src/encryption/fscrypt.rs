//! The kernel's interface for encrypted directories, as `linux/fscrypt.h` defines it.

use std::fs::File;
use std::io;
use std::path::Path;

use ring::hkdf;
use rustix::io::Errno;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};

pub const KEY_BYTES: usize = 64;

/// Names a key in a policy, and reveals nothing about it.
pub type KeyId = [u8; 16];

const SET_POLICY: Opcode = opcode::read::<[u8; 12]>(b'f', 19);
const GET_POLICY: Opcode = opcode::read_write::<[u8; 9]>(b'f', 22);
const ADD_KEY: Opcode = opcode::read_write::<[u8; 80]>(b'f', 23);
const KEY_STATUS: Opcode = opcode::read_write::<[u8; 128]>(b'f', 26);

/// What precedes the key's ID in a policy: version 2, AES-256-XTS, AES-256-CTS, and names padded to 32 bytes.
const POLICY: [u8; 8] = [2, 1, 4, 3, 0, 0, 0, 0];
const POLICY_BYTES: u64 = 24;
const SPECIFIED_BY_ID: [u8; 4] = 2u32.to_ne_bytes();
const KEY_PRESENT: [u8; 4] = 2u32.to_ne_bytes();

/// The largest argument is that of `ADD_KEY`, which the key follows.
const ARGUMENT_BYTES: usize = 80 + KEY_BYTES;

/// The ID that the kernel derives for this key.
pub fn id_of(key: &[u8; KEY_BYTES]) -> KeyId {
    let mut block = [0; 64];
    let secret = hkdf::Salt::new(hkdf::HKDF_SHA512, &[]).extract(key);
    let derived = secret.expand(&[b"fscrypt\0\x01"], hkdf::HKDF_SHA512).and_then(|output| output.fill(&mut block));
    derived.expect("the block has the length of a SHA-512 digest");
    std::array::from_fn(|at| block[at])
}

/// Gives the key to the file system that holds `dir`, until that is unmounted.
pub fn add_key(dir: &Path, key: &[u8; KEY_BYTES]) -> io::Result<()> {
    request::<ADD_KEY>(dir, &[(0, &SPECIFIED_BY_ID), (40, &(KEY_BYTES as u32).to_ne_bytes()), (80, key)]).map(drop)
}

pub fn has_key(dir: &Path, id: &KeyId) -> io::Result<bool> {
    Ok(request::<KEY_STATUS>(dir, &[(0, &SPECIFIED_BY_ID), (8, id)])?[64..68] == KEY_PRESENT)
}

/// Encrypts an empty directory with a key that this user has added.
pub fn set_policy(dir: &Path, id: &KeyId) -> io::Result<()> {
    request::<SET_POLICY>(dir, &[(0, &POLICY), (8, id)]).map(drop)
}

/// The key that encrypts a directory.
pub fn key_of(dir: &Path) -> io::Result<KeyId> {
    let reply = request::<GET_POLICY>(dir, &[(0, &POLICY_BYTES.to_ne_bytes())])?;
    Ok(std::array::from_fn(|at| reply[16 + at]))
}

/// Sends an argument that has `fields` at their offsets and is otherwise zero. Returns it as the kernel left it.
#[expect(unsafe_code, reason = "rustix does not wrap these requests")]
fn request<const CODE: Opcode>(dir: &Path, fields: &[(usize, &[u8])]) -> io::Result<[u8; ARGUMENT_BYTES]> {
    let (dir, mut argument) = (File::open(dir)?, [0; ARGUMENT_BYTES]);
    for (offset, bytes) in fields {
        argument[*offset..][..bytes.len()].copy_from_slice(bytes);
    }
    // SAFETY: the four arguments hold no pointers, and with the lengths given above each fits into the buffer.
    match unsafe { ioctl(&dir, Updater::<CODE, _>::new(&mut argument)) } {
        Ok(()) => Ok(argument),
        Err(Errno::NOTTY | Errno::OPNOTSUPP) => {
            Err(io::Error::other("the file system cannot encrypt; use ext4 with the feature `encrypt`"))
        }
        Err(Errno::NODATA) => Err(io::Error::other("the directory has no encryption policy, so it may be a copy")),
        Err(error) => Err(error.into()),
    }
}
