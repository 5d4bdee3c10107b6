//! The signatures with which a machine proves that it has the private keys that it claims.

use dfs_cli::error::{Failure, Result};
use rcgen::{KeyPair, PublicKeyData, SigningKey, SubjectPublicKeyInfo};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};

use super::messages::{Proof, Refusal, Request, Step};
use super::token::Secret;

/// The same keys sign TLS handshakes, whose messages begin with spaces.
fn message(secret: &Secret, proof: &Proof) -> Vec<u8> {
    [&b"dfs 2026 join claim"[..], &secret[..], &proof[..]].concat()
}

pub fn sign(private_key: &str, secret: &Secret, proof: &Proof) -> Result<Vec<u8>> {
    let signed = KeyPair::from_pem(private_key).and_then(|key| key.sign(&message(secret, proof)));
    signed.map_err(|error| Failure::failed(format!("cannot sign with the private key: {error}")))
}

/// Refuses a claim unless each of its keys has signed it.
pub fn check(request: &Request) -> std::result::Result<(), Refusal> {
    let is_valid = |(key, signature): (&Vec<u8>, &Vec<u8>)| {
        SubjectPublicKeyInfo::from_der(key).is_ok_and(|key| {
            let message = message(&request.secret, &request.proof);
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key.der_bytes()).verify(&message, signature).is_ok()
        })
    };
    match &request.step {
        Step::Claim(_) => Err(Refusal::Failed("this token needs dfs 0.6.0 or later on the joining machine".to_owned())),
        Step::SignedClaim { keys, signatures }
            if keys.len() != signatures.len() || !keys.iter().zip(signatures).all(is_valid) =>
        {
            Err(Refusal::Failed("the machine has not proved that it has its private keys".to_owned()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use dfs_rpc::pki::joining::{new_key, public_key};

    use super::*;

    #[test]
    fn only_the_holder_of_a_key_can_claim_it() {
        let (own, other, secret, proof) = (new_key().unwrap(), new_key().unwrap(), [1; 16], [2; 32]);
        let keys = vec![public_key(&own).unwrap()];
        let admits = |step| check(&Request { secret, proof, step }).is_ok();
        let signed = |signatures| Step::SignedClaim { keys: keys.clone(), signatures };
        assert!(admits(signed(vec![sign(&own, &secret, &proof).unwrap()])));
        for wrong in [sign(&other, &secret, &proof), sign(&own, &[9; 16], &proof), sign(&own, &secret, &[9; 32])] {
            assert!(!admits(signed(vec![wrong.unwrap()])));
        }
        assert!(!admits(signed(Vec::new())));
        assert!(!admits(Step::Claim(keys.clone())));
    }
}
