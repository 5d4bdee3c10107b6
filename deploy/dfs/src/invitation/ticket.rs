//! Decides which requests a token still allows.

use super::messages::{Proof, Refusal, Request, Step};
use super::token::Secret;

/// The server's record of one token. It keeps hashes, because they are compared in constant time.
pub struct Ticket {
    secret: blake3::Hash,
    claimant: Option<blake3::Hash>,
    pub is_ready: bool,
    pub is_done: bool,
}

impl Ticket {
    pub fn new(secret: &Secret) -> Ticket {
        Ticket { secret: blake3::hash(secret), claimant: None, is_ready: false, is_done: false }
    }

    pub fn matches(&self, secret: &Secret) -> bool {
        self.secret == blake3::hash(secret)
    }

    pub fn is_claimed(&self) -> bool {
        self.claimant.is_some()
    }

    pub fn claim(&mut self, proof: &Proof) {
        self.claimant = Some(blake3::hash(proof));
    }

    /// The machine that has claimed the token in time may repeat its steps until it is done.
    pub fn admit(&self, request: &Request, has_expired: bool) -> Result<(), Refusal> {
        match (self.claimant, &request.step) {
            _ if self.is_done => Err(Refusal::Used),
            (None, _) if has_expired => Err(Refusal::Expired),
            (_, Step::Describe) | (None, Step::Claim(_) | Step::SignedClaim { .. }) => Ok(()),
            (None, _) => Err(Refusal::Failed("the token has not been claimed".to_owned())),
            (Some(claimant), _) if claimant == blake3::hash(&request.proof) => Ok(()),
            (Some(_), _) => Err(Refusal::Used),
        }
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::NodeId;

    use super::*;

    #[test]
    fn a_token_serves_only_the_first_machine_that_claims_it_in_time() {
        let from = |machine, step| Request { secret: [7; 16], proof: [machine; 32], step };
        let claim = || Step::SignedClaim { keys: Vec::new(), signatures: Vec::new() };
        let read = || Step::ReadBackup { namenode: NodeId(1), offset: 0 };
        let mut ticket = Ticket::new(&[7; 16]);
        assert!(ticket.matches(&[7; 16]) && !ticket.matches(&[8; 16]));
        assert_eq!(ticket.admit(&from(1, claim()), true), Err(Refusal::Expired));
        assert!(ticket.admit(&from(1, read()), false).is_err());
        assert_eq!(ticket.admit(&from(1, claim()), false), Ok(()));

        ticket.claim(&[1; 32]);
        for step in [claim(), read(), Step::Ready, Step::Done] {
            let request = from(1, step);
            assert_eq!(ticket.admit(&request, true), Ok(()));
            assert_eq!(ticket.admit(&from(2, request.step), false), Err(Refusal::Used));
        }
        ticket.is_done = true;
        assert_eq!(ticket.admit(&from(1, claim()), false), Err(Refusal::Used));
    }
}
