//! Decides when to acquire something, such as a delegation or a journal, that costs a few operations and saves many.
//! Does no I/O.
//!
//! It is worth acquiring after enough operations in a short time. That threshold doubles whenever the client has to
//! give it up before it has paid off.

use std::time::Duration;

use tokio::time::Instant;

/// The window within which operations are counted.
const SPELL: Duration = Duration::from_secs(2);

/// The highest threshold.
const WANTED_MAX: u32 = 4096;

/// `LEAST` is the initial threshold: the number of operations within one window.
#[derive(Debug)]
pub(crate) struct Heat<const LEAST: u32> {
    wanted: u32,
    /// The number of operations in the current window.
    count: u32,
    spell: Option<Instant>,
}

impl<const LEAST: u32> Default for Heat<LEAST> {
    fn default() -> Self {
        Heat { wanted: LEAST, count: 0, spell: None }
    }
}

impl<const LEAST: u32> Heat<LEAST> {
    /// Counts an operation. Returns whether the threshold is reached.
    pub fn rises(&mut self, now: Instant) -> bool {
        if self.spell.is_none_or(|spell| now.saturating_duration_since(spell) >= SPELL) {
            (self.count, self.spell) = (0, Some(now));
        }
        self.count = self.count.saturating_add(1);
        self.count >= self.wanted
    }

    /// Records that the acquired resource was given up after saving `spared` operations. If those were few, the
    /// threshold rises.
    pub fn ended(&mut self, spared: u32) {
        let was_worth_it = spared >= 4 * self.wanted;
        self.wanted = if was_worth_it { LEAST } else { (2 * self.wanted).min(WANTED_MAX) };
        self.restart();
    }

    /// Forgets the operations that were counted so far.
    pub fn restart(&mut self) {
        (self.count, self.spell) = (0, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEAST: u32 = 4;

    #[test]
    fn operations_far_from_each_other_are_never_enough() {
        let (mut heat, start) = (Heat::<LEAST>::default(), Instant::now());
        let at = |number: u32| start + SPELL / 2 * number;
        assert!((0..100).all(|number| !heat.rises(at(number))), "one a second is not often");
        let now = at(200);
        assert_eq!((0..LEAST).filter(|_| heat.rises(now)).count(), 1);
    }

    #[test]
    fn what_was_given_up_soon_is_got_later_and_later() {
        let (mut heat, now) = (Heat::<LEAST>::default(), Instant::now());
        let until_worth_while = |heat: &mut Heat<LEAST>| (1..).find(|_| heat.rises(now)).unwrap();
        heat.ended(0);
        assert_eq!(until_worth_while(&mut heat), 2 * LEAST);
        heat.ended(8 * LEAST - 1);
        assert_eq!(until_worth_while(&mut heat), 4 * LEAST);
        heat.ended(1000);
        assert_eq!(until_worth_while(&mut heat), LEAST);
        (0..50).for_each(|_| heat.ended(0));
        assert_eq!(heat.wanted, WANTED_MAX);
    }
}
