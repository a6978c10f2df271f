use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;

use super::PackedMap;

type Reference = BTreeMap<Vec<u8>, Vec<u8>>;

fn set(map: &mut PackedMap, reference: &mut Reference, key: &[u8], new: Option<Vec<u8>>) {
    let expected = match &new {
        Some(value) => reference.insert(key.to_vec(), value.clone()),
        None => reference.remove(key),
    };
    map.update(key, |old| {
        assert_eq!(old, expected.as_deref());
        new
    });
    let next = reference.range(key.to_vec()..).next();
    let next = next.map(|(key, value)| (key.as_slice(), value.as_slice()));
    assert_eq!(map.seek(key).next_row(), next);
}

#[track_caller]
fn assert_same(map: &PackedMap, reference: &Reference) {
    map.validate();
    let rows = map.scan(&[], |key, value| Some((key.to_vec(), value.to_vec())));
    assert!(rows.eq(reference.clone()));
}

fn restored(map: &PackedMap) -> PackedMap {
    let mut copy = PackedMap::default();
    for page in map.pages() {
        copy.append_page(&page, |_, _| Some(())).unwrap();
    }
    copy
}

/// Few distinct bytes, so that keys repeat and are prefixes of each other. Some exceed a page.
fn key() -> impl Strategy<Value = Vec<u8>> {
    let prefix_len = prop_oneof![6 => Just(0), 3 => Just(9), 1 => Just(200), 1 => Just(5_000)];
    (prefix_len, vec(0..3_u8, 0..5)).prop_map(|(len, rest)| [vec![1; len], rest].concat())
}

fn value() -> impl Strategy<Value = Option<Vec<u8>>> {
    let len = prop_oneof![8 => 0..20_usize, 3 => 100..700_usize, 1 => Just(3_000)];
    proptest::option::weighted(0.6, (any::<u8>(), len).prop_map(|(b, len)| vec![b; len]))
}

proptest! {
    #[test]
    #[ignore = "slow: run by .ci/full slow-tests"]
    fn behaves_like_a_btree_map_and_leaves_clones_alone(writes in vec((key(), value()), 0..600)) {
        let mut map = PackedMap::default();
        let mut reference = Reference::new();
        let mut clones = Vec::new();
        for (number, (key, value)) in writes.into_iter().enumerate() {
            set(&mut map, &mut reference, &key, value);
            match number % 200 {
                50 | 100 => clones.push((map.clone(), reference.clone())),
                150 => map = restored(&map),
                _ => {}
            }
        }
        clones.push((map, reference));
        for (map, reference) in &clones {
            assert_same(map, reference);
        }
    }

    #[test]
    fn cursor_seeks_from_any_position(
        writes in vec((key(), value()), 0..200),
        seeks in vec((key(), 0..3_usize), 0..100),
    ) {
        let mut map = PackedMap::default();
        let mut reference = Reference::new();
        for (key, value) in writes {
            set(&mut map, &mut reference, &key, value);
        }
        let mut cursor = map.seek(&[]);
        for (key, rows_to_read) in seeks {
            cursor.seek(&key);
            let mut expected = reference.range(key.clone()..).map(|(key, _)| key.as_slice());
            let rest = expected.clone().next().and_then(|next| next.strip_prefix(key.as_slice()));
            assert_eq!(cursor.peek_after(&key), rest.map(|rest| rest.first().copied()));
            let next = cursor.peek().map(|(shared, suffix)| [&key[..shared], suffix].concat());
            assert_eq!(next.as_deref(), expected.clone().next());
            for _ in 0..rows_to_read {
                assert_eq!(cursor.next_row().map(|(key, _)| key), expected.next());
            }
        }
    }

    #[test]
    fn arbitrary_pages_are_rejected_or_usable(pages in vec(vec(0..3_u8, 0..14), 0..100)) {
        let mut map = PackedMap::default();
        for page in pages {
            map.append_page(&page, |_, _| Some(()));
        }
        map.validate();
    }
}

#[test]
fn deep_tree_gives_up_its_pages_as_it_shrinks() {
    const ROWS: u32 = 40_000;
    let key = |number: u32| format!("device/{:x}", number.wrapping_mul(0x9e37_79b9));
    let mut map = PackedMap::default();
    let mut reference = Reference::new();
    for number in 0..ROWS {
        let value = Some(vec![7; 150]);
        set(&mut map, &mut reference, key(number).as_bytes(), value);
    }
    assert_same(&map, &reference);
    assert_same(&restored(&map), &reference);
    for remaining in (0..ROWS).rev() {
        set(&mut map, &mut reference, key(remaining).as_bytes(), None);
        if [1_000, 0].contains(&remaining) {
            assert_same(&map, &reference);
            assert!(map.pages().count() <= remaining as usize / 2);
        }
    }
}

#[test]
fn write_beside_a_large_value_does_not_copy_it() {
    let mut map = PackedMap::default();
    map.update(b"b", |_| Some(vec![0; 100_000]));
    // The clone keeps a copy from getting the same address.
    let original = map.clone();
    for key in [b"a", b"c"] {
        map.update(key, |_| Some(vec![1]));
        map.update(key, |_| None::<Vec<u8>>);
    }
    assert!(std::ptr::eq(
        map.get(b"b").unwrap(),
        original.get(b"b").unwrap()
    ));
}

#[test]
fn small_rows_beside_a_large_value_share_pages() {
    let mut map = PackedMap::default();
    map.update(&[100], |_| Some(vec![0; 100_000]));
    for key in (0..50).chain((150..200).rev()) {
        map.update(&[key], |_| Some(Vec::new()));
    }
    assert_eq!(map.pages().count(), 3);
}
