//! An access control list for tests.

pub const ACCESS: &str = "system.posix_acl_access";
pub const DEFAULT: &str = "system.posix_acl_default";

/// Allows everything to the owner and to one more user, and nothing to others. In the kernel's binary format.
pub fn shared_with(uid: u32) -> Vec<u8> {
    let mut bytes = 2u32.to_le_bytes().to_vec();
    // The owner, the user, the group, the mask and the others.
    for (tag, rights, id) in [(1, 7, u32::MAX), (2, 7, uid), (4, 0, u32::MAX), (0x10, 7, u32::MAX), (0x20, 0, u32::MAX)]
    {
        bytes.extend([tag, 0, rights, 0].into_iter().chain(id.to_le_bytes()));
    }
    bytes
}
