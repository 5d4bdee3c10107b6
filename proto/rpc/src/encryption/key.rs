//! Data keys, and the commands that wrap and unwrap them.

use ring::rand::{SecureRandom, SystemRandom};

use super::command::Shell;
use super::fscrypt::{self, KEY_BYTES, KeyId};

pub struct DataKey(pub [u8; KEY_BYTES]);

impl DataKey {
    pub fn generate() -> Result<DataKey, String> {
        let mut key = DataKey([0; KEY_BYTES]);
        SystemRandom::new().fill(&mut key.0).map_err(|_| "the kernel gives no random numbers")?;
        Ok(key)
    }

    pub fn id(&self) -> KeyId {
        fscrypt::id_of(&self.0)
    }

    fn parse(text: &[u8]) -> Option<DataKey> {
        let digit = |byte: Option<&u8>| char::from(*byte?).to_digit(16);
        let bytes =
            text.trim_ascii().chunks(2).map(|pair| Some((digit(pair.first())? * 16 + digit(pair.get(1))?) as u8));
        bytes.collect::<Option<Vec<u8>>>()?.try_into().ok().map(DataKey)
    }
}

#[derive(Clone, Debug)]
pub struct Commands {
    pub wrap: String,
    pub unwrap: String,
    pub shell: Shell,
}

impl Commands {
    /// Wraps a key, and checks that the result unwraps.
    pub fn wrap(&self, key: &DataKey) -> Result<Vec<u8>, String> {
        let digits: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        let wrapped = self.shell.run(&self.wrap, format!("{digits}\n").into_bytes());
        let wrapped = wrapped.map_err(|error| format!("the wrap command {error}"))?;
        if wrapped.is_empty() || String::from_utf8_lossy(&wrapped).contains(&digits) {
            return Err("the wrap command printed nothing, or the key itself".into());
        }
        self.unwrap(&wrapped, &key.id()).map(|_| wrapped)
    }

    pub fn unwrap(&self, wrapped: &[u8], id: &KeyId) -> Result<DataKey, String> {
        let text =
            self.shell.run(&self.unwrap, wrapped.to_vec()).map_err(|error| format!("the unwrap command {error}"))?;
        let key = DataKey::parse(&text).ok_or("the unwrap command did not print 128 hexadecimal digits")?;
        if key.id() == *id { Ok(key) } else { Err("the unwrap command printed a wrong key".into()) }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn wrap_with(wrap: &str, unwrap: &str, timeout_s: u64) -> Result<Vec<u8>, String> {
        let shell = Shell { directory: "/".into(), user: None, timeout: Duration::from_secs(timeout_s) };
        Commands { wrap: wrap.into(), unwrap: unwrap.into(), shell }.wrap(&DataKey::generate().unwrap())
    }

    #[test]
    fn a_wrapped_key_is_accepted_only_if_it_unwraps() {
        assert!(wrap_with("seq 100000 >&2; base64", "base64 -d", 60).is_ok());
        for (wrap, unwrap, cause) in [
            ("cat", "cat", "the key itself"),
            ("true", "cat", "printed nothing"),
            ("yes", "cat", "printed more than"),
            ("echo sealed >&2; cat >&2; exit 3", "cat", "failed (exit status: 3): sealed [hidden]"),
            ("base64", "base64 -d; exit 1", "unwrap command failed"),
            ("base64", "base64 -d | cut -c 2-", "128 hexadecimal digits"),
            ("base64", "printf %0128d 0", "a wrong key"),
        ] {
            let error = wrap_with(wrap, unwrap, 60).unwrap_err();
            assert!(error.contains(cause), "{wrap}, {unwrap}: {error}");
        }
    }

    #[test]
    fn a_command_that_hangs_times_out_with_or_without_its_output_open() {
        for wrap in ["sleep 600 &", "exec sleep 600 >&-"] {
            assert_eq!(wrap_with(wrap, "cat", 1).unwrap_err(), "the wrap command did not finish within 1 s");
        }
    }
}
