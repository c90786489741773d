//! Finds the prefixes of a name among the keys of an ordered map.

use std::collections::BTreeMap;
use std::iter;
use std::ops::Bound;

use bytes::Bytes;

/// Iterates over the entries whose key is a prefix of `name`, longest first. Adds the number of map
/// lookups to `lookup_count`.
pub fn find_prefixes<'a, T>(
    name: &'a [u8],
    map: &'a BTreeMap<Bytes, T>,
    lookup_count: &'a mut usize,
) -> impl Iterator<Item = (&'a Bytes, &'a T)> {
    // All remaining matches are prefixes of `rest`.
    let mut rest = Some(name);
    iter::from_fn(move || {
        loop {
            let name = rest?;
            let up_to_name = (Bound::Unbounded, Bound::Included(name));
            let (nearest, value) = map.range::<[u8], _>(up_to_name).next_back()?;
            *lookup_count += 1;
            let common_len =
                nearest.iter().zip(name).take_while(|(left, right)| left == right).count();
            if common_len == nearest.len() {
                rest = common_len.checked_sub(1).map(|len| &name[..len]);
                return Some((nearest, value));
            }
            // A prefix of the name would also be a prefix of `nearest`, which sorts between the two. So
            // only their common part is left to search: for `abd`, after finding `abc`, search `ab`.
            rest = Some(&name[..common_len]);
        }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn find_prefixes_matches_linear_search(
            keys in prop::collection::vec("[ab]{0,4}", 0..12),
            name in "[ab]{0,5}",
        ) {
            let map: BTreeMap<Bytes, ()> = keys.into_iter().map(|key| (key.into(), ())).collect();
            let expected = map.iter().rev().filter(|(key, ())| name.as_bytes().starts_with(key));
            prop_assert!(find_prefixes(name.as_bytes(), &map, &mut 0).eq(expected));
        }
    }
}
