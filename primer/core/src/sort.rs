//! Stable sorts with little machine code, for lists that are not on the path of every message.
//!
//! The standard library's sort is compiled again for each closure, which takes several kilobytes each time. Here, one
//! instance of it sorts indices, and the elements are then swapped into place.

use std::cmp::Ordering;

/// Sorts like [`slice::sort_by`].
pub fn by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    let order = sorted_indices(items.len(), &mut |a, b| compare(&items[a], &items[b]));
    permute(order, &mut |a, b| items.swap(a, b));
}

/// Sorts like [`slice::sort_by_cached_key`]: `key` is called once for each element.
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl FnMut(&T) -> K) {
    let keys: Vec<K> = items.iter().map(key).collect();
    let order = sorted_indices(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
    permute(order, &mut |a, b| items.swap(a, b));
}

#[inline(never)]
fn sorted_indices(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_by(|a, b| compare(*a, *b));
    order
}

/// Moves the element at `order[index]` to `index`, for each index. Follows one cycle of the permutation at a time.
#[inline(never)]
fn permute(mut order: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..order.len() {
        let mut index = start;
        loop {
            // An index that refers to itself is done.
            let source = std::mem::replace(&mut order[index], index);
            if source == start {
                break;
            }
            swap(index, source);
            index = source;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    proptest! {
        #[test]
        fn the_order_is_that_of_the_standard_stable_sort(items in vec((0..10_u8, any::<u16>()), 0..100)) {
            let mut expected = items.clone();
            expected.sort_by_key(|(key, _)| *key);
            let mut compared = items.clone();
            super::by(&mut compared, |a, b| a.0.cmp(&b.0));
            prop_assert_eq!(&compared, &expected);
            let mut keyed = items;
            super::by_key(&mut keyed, |(key, _)| *key);
            prop_assert_eq!(&keyed, &expected);
        }
    }
}
