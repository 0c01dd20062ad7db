//! s3 is behind in the earlier snapshot, and has caught up in the later one.

use super::*;

/// Compares an interest stream whose consumer needs the messages from 3,001 to 3,700. `lists` has the first
/// counts of the complete replicas and of s3. After those, s3 has only its last `kept` messages.
fn after_catch_up(edit: Edit, lists: &[[[u64; 3]; 2]], kept: u64) -> Compared {
    let settled = [[3_001, 3_700, 700], [3_701 - kept, 3_700, kept]];
    compare(
        |cluster| [interest, edit].iter().for_each(|edit| edit(cluster)),
        |cluster, list| {
            let [complete, own] = *lists.get(list).unwrap_or(&settled);
            store(cluster, [complete, complete, own]);
        },
    )
}

#[test]
fn counts_from_before_catch_up_clear_nothing() {
    let complete = [3_001, 3_700, 700];
    // s3 has applied 30 fewer acks than the others, which hides its gap in this one list.
    let seems_equal = [complete, [2_971, 3_700, 700]];
    let cases: [(&str, Edit, &[_]); 5] = [
        ("it was empty", |_| {}, &[[complete, [3_001, 3_000, 0]]]),
        ("it had no interior deletes", |_| {}, &[[complete, [2_991, 3_010, 20]]]),
        ("it had as many messages", |_| {}, &[[complete, [2_001, 3_010, 700]], seems_equal]),
        ("it had removed as many", |_| {}, &[[complete, [2_001, 3_010, 10]], seems_equal]),
        ("it skipped more than TTLs remove", ttls, &[[complete, [11, 10, 0]]]),
    ];
    let missed = cases.iter().filter(|(_, edit, lists)| after_catch_up(*edit, lists, 670).with_gaps != [3]);
    assert_eq!(missed.map(|(what, ..)| *what).collect::<Vec<_>>(), [""; 0]);
    for (what, edit, lists) in cases {
        let found = after_catch_up(edit, lists, 700);
        assert_eq!((found.with_gaps, found.difference), (vec![], None), "{what}");
    }
}
