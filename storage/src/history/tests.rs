//! Tests of a log's history files.
//!
//! All tests use log ID 7 and a file size limit of 330 bytes, which the fourth [`block`] in a file reaches. Files are
//! numbered from 1. [`open`] simulates a restart, so it shows what is actually on the disk.

use super::*;

/// Returns a block of ten records. For example, block 4 has offsets 40 to 49 and timestamps from 400 to 450 ms.
fn block(number: u64) -> Block {
    let body = format!("block {number} ").repeat(20).into();
    Block {
        offsets: number * 10..number * 10 + 10,
        earliest_unix_ms: number * 100,
        last_unix_ms: number * 100 + 50,
        body,
    }
}

fn open(disk: &Arc<dyn Disk>) -> LogHistory {
    LogHistory::open(Arc::clone(disk), 7, &disk.list().expect("a list"))
}

/// Returns a history of `count` blocks, four per file.
fn history_with(count: u64) -> LogHistory {
    let mut history = LogHistory::open(Arc::new(MemoryDisk::default()), 7, &[]);
    (0..count).for_each(|number| history.append(&[block(number)], 330).expect("written"));
    history
}

/// Returns which of the first `count` blocks are missing, and checks that all others are correct.
fn missing_blocks(history: &mut LogHistory, count: u64) -> Vec<Block> {
    let is_missing = |block: &Block| {
        history.read(block.offsets.start + 3).expect("read").inspect(|body| assert_eq!(*body, block.body)).is_none()
    };
    (0..count).map(block).filter(is_missing).collect()
}

#[test]
fn history_seeks_by_offset_and_time_and_trims_whole_files() {
    let mut history = open(&history_with(10).disk);
    assert_eq!((history.files.len(), missing_blocks(&mut history, 11)), (3, vec![block(10)]));
    assert_eq!([0, 450, 451, 951].map(|unix_ms| history.seek(unix_ms)), [Some(0), Some(40), Some(50), None]);
    assert_eq!([history.bytes(), history.bytes() - 1, 0].map(|bytes| history.offset_to_keep(bytes)), [0, 40, 100]);
    // Offset 79 is the last record in the second file, so only the first file is deleted.
    history.trim(79).expect("trimmed");
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(40, 99)]);
}

#[test]
fn bit_flip_loses_at_most_one_repairable_block() {
    for (number, file) in history_with(7).files {
        for position in 0..file.len {
            let history = history_with(7);
            let file = history.disk.open(&history.name(number), false).expect("a file");
            let mut byte = [0];
            file.read(position, &mut byte).and_then(|()| file.write(position, &[byte[0] ^ 4])).expect("flipped");
            let mut history = open(&history.disk);
            let lost = missing_blocks(&mut history, 7);
            assert!(lost.len() <= 1, "byte {position} of file {number}");
            history.append(&lost, 330).expect("repaired");
            assert_eq!(missing_blocks(&mut open(&history.disk), 7), []);
        }
    }
}

/// The store discards its copy of any record that the files claim to hold.
#[test]
fn torn_write_never_reports_missing_records_as_held() {
    // Block 0 is durable, and the write of blocks 1 and 2 is torn at each byte in turn. The file is either truncated
    // there, or has up to 16 bytes zeroed.
    let synced_len = history_with(1).bytes();
    let full_len = history_with(3).bytes();
    for (position, is_truncated) in (synced_len..full_len).flat_map(|position| [(position, true), (position, false)]) {
        let history = history_with(3);
        let file = history.disk.open(&history.name(1), false).expect("a file");
        if is_truncated {
            file.set_len(position)
        } else {
            file.write(position, &vec![0; 16.min(full_len - position) as usize])
        }
        .expect("torn");
        let mut history = open(&history.disk);
        let held = history.held();
        history
            .append(&(1..6).map(block).filter(|block| !held.contains(block.offsets.start)).collect::<Vec<_>>(), 330)
            .expect("written");
        assert_eq!(missing_blocks(&mut open(&history.disk), 6), [], "byte {position}");
    }
}

/// Regression: such a file counted as the oldest, so no file was deleted at the disk limit.
#[test]
fn file_without_blocks_does_not_count_as_oldest() {
    let history = history_with(5);
    // Truncate the second file in the middle of its only block's header.
    history.disk.open(&history.name(2), false).expect("open").set_len(9).expect("torn");
    assert_eq!(open(&history.disk).oldest_end(), Some(40));
}

#[test]
fn open_reads_only_index_of_complete_file() {
    let history = history_with(4);
    // Erase the blocks, but not the index that follows them. Scanning the file would no longer find the records.
    history.disk.open(&history.name(1), false).expect("open").write(0, &[0; 330]).expect("erased");
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(0, 39)]);
}

#[test]
fn truncated_history_accepts_different_records() {
    let mut history = history_with(10);
    history.truncate(55).expect("truncated"); // removes all of block 5, and the later blocks
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(0, 49)]);
    let other = Block { body: b"other".to_vec(), ..block(5) };
    history.append(std::slice::from_ref(&other), 330).expect("written");
    assert_eq!(open(&history.disk).read(55).expect("read"), Some(other.body));
}

#[test]
fn label_survives_reopen_and_is_deleted_with_log() {
    let mut history = history_with(1);
    history.set_label(b"a long name").and_then(|()| history.set_label(b"short")).expect("written");
    assert_eq!(open(&history.disk).label(), Some(b"short".to_vec()));
    history.trim(u64::MAX).expect("deleted");
    assert_eq!(history.disk.list().expect("a list"), [""; 0]);
}
