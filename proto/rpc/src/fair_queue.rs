//! A semaphore that serves its clients in turn. The leader, the datanodes and the mounts all use it.
//!
//! Taking turns is not enough for low latency, because admitted work cannot be overtaken. A busy client therefore never
//! gets the last eighth of the capacity, and gets only its share while quiet clients keep arriving.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::virtual_time::Cost;

/// After a request of a quiet client, the others keep to their shares for this long.
const SHARING: Duration = Duration::from_secs(1);

/// The last permit may exceed the capacity or a share, so that small requests cannot starve a large one. The callers
/// bound the number of waiters and their time.
pub struct FairQueue<C: Copy + Ord>(Arc<Mutex<State<C>>>);

/// Returns its amount, or leaves the queue, when it is dropped.
pub struct Permit<C: Copy + Ord> {
    state: Arc<Mutex<State<C>>>,
    client: C,
    number: u64,
    amount: usize,
}

struct State<C> {
    capacity: usize,
    share: usize,
    used: usize,
    last_number: u64,
    clients: BTreeMap<C, Client>,
    /// The clients with waiters, in the order of their turns.
    turns: VecDeque<C>,
    /// The last two quiet clients, newest first. They asked while they held less than a quarter of a share.
    arrivals: [Option<(C, Instant)>; 2],
}

#[derive(Default)]
struct Client {
    held: usize,
    /// The amounts, by the numbers of their permits.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<()>)>,
}

impl<C: Copy + Ord> FairQueue<C> {
    pub fn new(capacity: usize, share: usize) -> FairQueue<C> {
        let (clients, turns) = Default::default();
        let state = State { capacity, share, used: 0, last_number: 0, clients, turns, arrivals: [None; 2] };
        FairQueue(Arc::new(Mutex::new(state)))
    }

    pub async fn acquire(&self, client: C, amount: usize) -> Permit<C> {
        let amount = amount.max(1);
        let (number, turn) = self.0.lock().enter(client, amount, Instant::now());
        let permit = Permit { state: self.0.clone(), client, number, amount };
        if let Some(turn) = turn {
            Cost::QueuedRequests.add(1);
            // The time of sharing may have ended while all admitted work is stuck.
            grant_due(self.0.lock());
            // The sender lives until it has sent, or until the permit is dropped.
            let _ = turn.await;
        }
        permit
    }

    /// The number of requests that wait.
    pub fn waiting(&self) -> usize {
        self.0.lock().clients.values().map(|client| client.waiting.len()).sum()
    }

    /// The sum of the permits that are held.
    pub fn used(&self) -> usize {
        self.0.lock().used
    }
}

impl<C: Copy + Ord> State<C> {
    fn admits(&self, id: C, now: Instant) -> bool {
        if self.clients.get(&id).is_none_or(|client| client.held < self.share) {
            return self.used < self.capacity;
        }
        let is_shared = self.arrivals.iter().flatten().any(|(other, at)| *other != id && now < *at + SHARING);
        !is_shared && self.used < self.capacity - self.capacity / 8
    }

    /// Returns the permit's number, and what to wait for unless it is granted.
    fn enter(&mut self, id: C, amount: usize, now: Instant) -> (u64, Option<oneshot::Receiver<()>>) {
        if self.clients.get(&id).is_none_or(|client| client.held < self.share / 4 && client.waiting.is_empty()) {
            let other = self.arrivals.into_iter().flatten().find(|(other, _)| *other != id);
            self.arrivals = [Some((id, now)), other];
        }
        self.last_number += 1;
        let is_admitted = self.admits(id, now);
        let client = self.clients.entry(id).or_default();
        if client.waiting.is_empty() {
            if is_admitted {
                client.held += amount;
                self.used += amount;
                return (self.last_number, None);
            }
            self.turns.push_back(id);
        }
        let (sender, turn) = oneshot::channel();
        client.waiting.insert(self.last_number, (amount, sender));
        (self.last_number, Some(turn))
    }

    fn leave(&mut self, id: C, number: u64, amount: usize) {
        let client = self.clients.get_mut(&id).expect("a client with a permit has an entry");
        if client.waiting.remove(&number).is_none() {
            client.held -= amount;
            self.used -= amount;
        } else if client.waiting.is_empty() {
            self.turns.retain(|other| *other != id);
        }
        if client.held == 0 && client.waiting.is_empty() {
            self.clients.remove(&id);
        }
    }

    /// Grants the permit whose turn it is.
    fn grant_next(&mut self, now: Instant) -> Option<oneshot::Sender<()>> {
        if self.used >= self.capacity {
            return None;
        }
        let position = self.turns.iter().position(|id| self.admits(*id, now))?;
        let id = self.turns.remove(position)?;
        let client = self.clients.get_mut(&id)?;
        let (_, (amount, sender)) = client.waiting.pop_first()?;
        client.held += amount;
        self.used += amount;
        if !client.waiting.is_empty() {
            self.turns.push_back(id);
        }
        Some(sender)
    }
}

impl<C: Copy + Ord> Drop for Permit<C> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.leave(self.client, self.number, self.amount);
        grant_due(state);
    }
}

fn grant_due<C: Copy + Ord>(mut state: MutexGuard<'_, State<C>>) {
    if state.turns.is_empty() {
        return;
    }
    let now = Instant::now();
    let granted: Vec<_> = std::iter::from_fn(|| state.grant_next(now)).collect();
    // A runtime that is stopping drops a woken task at once, and with it another permit.
    drop(state);
    for sender in granted {
        let _ = sender.send(());
    }
}
