//! The messages that follow a DIGEST-MD5 handshake: data, padding, MAC, type and sequence number. A cipher covers the
//! first three, and keeps its state from one message to the next.

use cbc::cipher::{BlockModeDecrypt, BlockModeEncrypt, KeyIvInit};
use des::TdesEde2;
use hmac::{Hmac, Mac};
use md5::Md5;
use rc4::{KeyInit, Rc4, StreamCipher};
use subtle::ConstantTimeEq;

use super::md5_of_both;
use crate::auth::refusal;
use crate::exception::Result;

const MAC_BYTES: usize = 10;
const MESSAGE_TYPE: [u8; 2] = [0, 1];
const TRAILER_BYTES: usize = 16;
const BLOCK_BYTES: usize = 8;

/// hdfs-native has only Triple DES, which is much slower than RC4.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cipher {
    None,
    Rc4,
    TripleDes,
}

enum State {
    Plain,
    Rc4(Box<Rc4>),
    TripleDes(Box<cbc::Encryptor<TdesEde2>>, Box<cbc::Decryptor<TdesEde2>>),
}

/// Either seals or opens the messages of one direction.
pub struct Direction {
    key: [u8; 16],
    state: State,
    sequence: u32,
}

impl Direction {
    pub fn new(session: &[u8], name: &str, cipher: Cipher) -> Direction {
        let sealing = md5_of_both(session, &format!("Digest H(A1) to {name} sealing key magic constant"));
        let state = match cipher {
            Cipher::None => State::Plain,
            Cipher::Rc4 => State::Rc4(Box::new(Rc4::new_from_slice(&sealing).expect("RC4 takes 16 bytes"))),
            Cipher::TripleDes => {
                // Each byte of a DES key holds seven bits, and a parity bit that the cipher ignores.
                let key: [u8; 16] = std::array::from_fn(|at| (u128::from_be_bytes(sealing) >> (120 - 7 * at)) as u8);
                State::TripleDes(chained(&key, &sealing[8..]), chained(&key, &sealing[8..]))
            }
        };
        let key = md5_of_both(session, &format!("Digest session key to {name} signing key magic constant"));
        Direction { key, state, sequence: 0 }
    }

    pub fn seal(&mut self, message: &[u8]) -> Result<Vec<u8>> {
        let mut sealed = [message, &self.ending(message)?].concat();
        let covered = sealed.len() - TRAILER_BYTES + MAC_BYTES;
        match &mut self.state {
            State::Plain => {}
            State::Rc4(cipher) => cipher.apply_keystream(&mut sealed[..covered]),
            State::TripleDes(cipher, _) => {
                for block in sealed[..covered].as_chunks_mut::<BLOCK_BYTES>().0 {
                    cipher.encrypt_block(block.into());
                }
            }
        }
        Ok(sealed)
    }

    pub fn open(&mut self, mut message: Vec<u8>) -> Result<Vec<u8>> {
        let invalid = || refusal("a SASL message was changed or repeated");
        let mut len = message.len().checked_sub(TRAILER_BYTES).ok_or_else(invalid)?;
        match &mut self.state {
            State::Plain => {}
            State::Rc4(cipher) => cipher.apply_keystream(&mut message[..len + MAC_BYTES]),
            State::TripleDes(_, cipher) => {
                for block in message[..len + MAC_BYTES].as_chunks_mut::<BLOCK_BYTES>().0 {
                    cipher.decrypt_block(block.into());
                }
                // Wrong padding fails in the same comparison as a wrong MAC.
                len = len.saturating_sub(message[..len].last().map_or(0, |count| usize::from(*count)));
            }
        }
        let ending = message.split_off(len);
        if self.ending(&message)?.ct_eq(&ending).into() { Ok(message) } else { Err(invalid()) }
    }

    /// Returns the bytes that follow the data of the next message.
    fn ending(&mut self, message: &[u8]) -> Result<Vec<u8>> {
        let sequence = self.sequence.to_be_bytes();
        self.sequence = self.sequence.checked_add(1).ok_or_else(|| refusal("the sequence numbers are used up"))?;
        let mac = Hmac::<Md5>::new_from_slice(&self.key).expect("HMAC takes any key");
        let mac = mac.chain_update(sequence).chain_update(message).finalize().into_bytes();
        let padding = match self.state {
            State::TripleDes(..) => BLOCK_BYTES - (message.len() + MAC_BYTES) % BLOCK_BYTES,
            State::Plain | State::Rc4(_) => 0,
        };
        Ok([&[padding as u8; BLOCK_BYTES][..padding], &mac[..MAC_BYTES], &MESSAGE_TYPE, &sequence].concat())
    }
}

fn chained<Mode: KeyIvInit>(key: &[u8], iv: &[u8]) -> Box<Mode> {
    Box::new(Mode::new_from_slices(key, iv).expect("the key has 16 bytes, and the IV 8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_repeated_and_reordered_messages_are_refused() {
        for cipher in [Cipher::None, Cipher::Rc4, Cipher::TripleDes] {
            let new = || Direction::new(b"session", "client-to-server", cipher);
            let (mut sender, mut receiver) = (new(), new());
            let [first, second] = [b"one", b"two"].map(|message| sender.seal(message).unwrap());
            assert_eq!(first.starts_with(b"one"), cipher == Cipher::None);
            assert_eq!(receiver.open(first.clone()).unwrap(), b"one");
            assert!(receiver.open(first.clone()).is_err() && new().open(second).is_err());
            for at in 0..first.len() {
                let mut changed = first.clone();
                changed[at] ^= 1;
                assert!(new().open(changed).is_err() && new().open(first[..at].to_vec()).is_err());
            }
        }
    }
}
