use super::*;

fn block(number: u64) -> Block {
    let body = format!("block {number} ").repeat(20).into();
    Block {
        offsets: number * 10..number * 10 + 10,
        earliest_unix_ms: number * 100,
        last_unix_ms: number * 100 + 50,
        body,
    }
}

fn open(disk: &Arc<dyn Disk>) -> History {
    History::open(Arc::clone(disk), 7, &disk.list().expect("a list"))
}

/// Returns a history of `count` blocks, four in a file.
fn written(count: u64) -> History {
    let mut history = History::open(Arc::new(MemoryDisk::default()), 7, &[]);
    (0..count).for_each(|number| history.append(&[block(number)], 330).expect("written"));
    history
}

/// Returns the blocks that are missing. All others have to be right.
fn missing(history: &mut History, count: u64) -> Vec<Block> {
    let is_missing = |block: &Block| {
        history.read(block.offsets.start + 3).expect("read").inspect(|body| assert_eq!(*body, block.body)).is_none()
    };
    (0..count).map(block).filter(is_missing).collect()
}

#[test]
fn records_are_found_by_offset_and_time_and_go_in_whole_files() {
    let mut history = open(&written(10).disk);
    assert_eq!((history.files.len(), missing(&mut history, 11)), (3, vec![block(10)]));
    assert_eq!([0, 450, 451, 951].map(|unix_ms| history.seek(unix_ms)), [Some(0), Some(40), Some(50), None]);
    assert_eq!([history.bytes(), history.bytes() - 1, 0].map(|bytes| history.offset_to_keep(bytes)), [0, 40, 100]);
    history.trim(79).expect("trimmed");
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(40, 99)]);
}

#[test]
fn any_flipped_bit_costs_one_block_at_most_and_can_be_repaired() {
    for (number, file) in written(7).files {
        for position in 0..file.len {
            let history = written(7);
            let file = history.disk.open(&history.name(number), false).expect("a file");
            let mut byte = [0];
            file.read(position, &mut byte).and_then(|()| file.write(position, &[byte[0] ^ 4])).expect("flipped");
            let mut history = open(&history.disk);
            let lost = missing(&mut history, 7);
            assert!(lost.len() <= 1, "byte {position} of file {number}");
            history.append(&lost, 330).expect("repaired");
            assert_eq!(missing(&mut open(&history.disk), 7), []);
        }
    }
}

/// The store lets go of the records that the files claim to have.
#[test]
fn a_torn_write_claims_no_record_that_it_lacks() {
    let synced = written(1).bytes();
    let whole = written(3).bytes();
    for (position, is_cut) in (synced..whole).flat_map(|position| [(position, true), (position, false)]) {
        let history = written(3);
        let file = history.disk.open(&history.name(1), false).expect("a file");
        if is_cut { file.set_len(position) } else { file.write(position, &vec![0; 16.min(whole - position) as usize]) }
            .expect("torn");
        let mut history = open(&history.disk);
        let held = history.held();
        history
            .append(&(1..6).map(block).filter(|block| !held.contains(block.offsets.start)).collect::<Vec<_>>(), 330)
            .expect("written");
        assert_eq!(missing(&mut open(&history.disk), 6), [], "byte {position}");
    }
}

/// Such a file once counted as the oldest, so that no file was deleted at the disk limit.
#[test]
fn a_file_without_blocks_is_not_the_oldest() {
    let history = written(5);
    history.disk.open(&history.name(2), false).expect("open").set_len(9).expect("torn");
    assert_eq!(open(&history.disk).oldest_end(), Some(40));
}

#[test]
fn a_start_reads_only_the_index_of_a_complete_file() {
    let history = written(4);
    history.disk.open(&history.name(1), false).expect("open").write(0, &[0; 330]).expect("erased");
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(0, 39)]);
}

#[test]
fn a_history_that_was_cut_short_goes_on_with_other_records() {
    let mut history = written(10);
    history.truncate(55).expect("truncated");
    assert_eq!(open(&history.disk).held().iter().collect::<Vec<_>>(), [(0, 49)]);
    let other = Block { body: b"other".to_vec(), ..block(5) };
    history.append(std::slice::from_ref(&other), 330).expect("written");
    assert_eq!(open(&history.disk).read(55).expect("read"), Some(other.body));
}

#[test]
fn a_label_outlives_the_process_and_goes_with_the_log() {
    let mut history = written(1);
    history.set_label(b"a long name").and_then(|()| history.set_label(b"short")).expect("written");
    assert_eq!(open(&history.disk).label(), Some(b"short".to_vec()));
    history.trim(u64::MAX).expect("deleted");
    assert_eq!(history.disk.list().expect("a list"), [""; 0]);
}
