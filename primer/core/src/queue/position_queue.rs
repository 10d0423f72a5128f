//! A FIFO queue of positions that uses one or two bytes for each.

use std::collections::VecDeque;

/// Positions in push order. Each is stored as an LEB128 delta from the previous one.
#[derive(Debug, Clone, Default)]
pub(super) struct PositionQueue {
    bytes: VecDeque<u8>,
    len: usize,
    last_pushed: u64,
    last_popped: u64,
}

impl PositionQueue {
    pub(super) const fn len(&self) -> usize {
        self.len
    }

    pub(super) fn push_back(&mut self, position: u64) {
        // A position lower than the previous one is rare, and is encoded by wrapping around.
        let mut distance = position.wrapping_sub(std::mem::replace(&mut self.last_pushed, position));
        while distance >= 0x80 {
            self.bytes.push_back(distance as u8 | 0x80);
            distance >>= 7;
        }
        self.bytes.push_back(distance as u8);
        self.len += 1;
    }

    pub(super) fn pop_front(&mut self) -> Option<u64> {
        self.last_popped = next_after(self.last_popped, &mut std::iter::from_fn(|| self.bytes.pop_front()))?;
        self.len -= 1;
        Some(self.last_popped)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        let mut bytes = self.bytes.iter().copied();
        std::iter::successors(Some(self.last_popped), move |position| next_after(*position, &mut bytes)).skip(1)
    }
}

impl FromIterator<u64> for PositionQueue {
    fn from_iter<I: IntoIterator<Item = u64>>(positions: I) -> Self {
        let mut queue = Self::default();
        positions.into_iter().for_each(|position| queue.push_back(position));
        queue
    }
}

fn next_after(position: u64, bytes: &mut impl Iterator<Item = u8>) -> Option<u64> {
    let mut distance = 0;
    for (byte, shift) in bytes.zip((0..).step_by(7)) {
        distance |= u64::from(byte & 0x7F) << shift;
        if byte < 0x80 {
            return Some(position.wrapping_add(distance));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_come_out_in_push_order() {
        let positions = [7, 8, 300, 2, u64::MAX, 0];
        let mut queue = PositionQueue::from_iter(positions);
        assert_eq!((queue.pop_front(), queue.len()), (Some(7), 5));
        assert!(queue.iter().eq(positions[1..].iter().copied()));
        assert!(std::iter::from_fn(|| queue.pop_front()).eq(positions[1..].iter().copied()));
    }
}
