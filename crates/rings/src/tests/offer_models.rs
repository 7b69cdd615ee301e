//! Loom models of the offers, with two readers and the writer.

use std::ops::Range;
use std::sync::Arc as StdArc;
use std::sync::atomic::AtomicBool as StdAtomicBool;

use loom::thread::{self, JoinHandle};

use super::models::check;
use crate::sync::{AtomicBool, Ordering};
use crate::{OfferReader, OfferWriter, Place, TakeOutcome, offers};

/// The number of an offer's first item. Its reference count shows whether the offer was dropped.
pub(super) type First = StdArc<u32>;

pub(super) fn publish(writer: &mut OfferWriter<First>, items: Range<u32>) -> Option<u64> {
    writer.publish(items.len() as u32, || First::new(items.start))
}

/// Takes the next item, and returns its number.
pub(super) fn take(reader: &OfferReader<First>) -> Option<(u32, TakeOutcome)> {
    loop {
        let offer = reader.current()?;
        while let Some(index) = reader.next_in(&offer) {
            match reader.take(&offer, index) {
                TakeOutcome::Lost => {}
                won => return Some((*offer.value + index, won)),
            }
        }
    }
}

/// Two threads that each try to take one item.
struct Readers(
    StdArc<OfferReader<First>>,
    [JoinHandle<Option<(u32, TakeOutcome)>>; 2],
);

impl Readers {
    fn spawn(reader: OfferReader<First>) -> Readers {
        let reader = StdArc::new(reader);
        let threads = [reader.clone(), reader.clone()].map(|it| thread::spawn(move || take(&it)));
        Readers(reader, threads)
    }

    /// Returns their takes in the order of the items, followed by the takes of all items that are left.
    fn finish(self) -> (Vec<u32>, Vec<TakeOutcome>) {
        let mut takes = Vec::from_iter(self.1.into_iter().filter_map(|it| it.join().unwrap()));
        takes.sort_by_key(|it| it.0);
        takes
            .into_iter()
            .chain(std::iter::from_fn(|| take(&self.0)))
            .unzip()
    }
}

#[test]
fn an_item_is_taken_once_or_withdrawn_and_the_taken_ones_are_a_prefix() {
    check(3, || {
        let (mut writer, reader) = offers(2);
        let first = First::new(0);
        writer.publish(3, || first.clone()).unwrap();
        let readers = Readers::spawn(reader);
        let taken = writer.withdraw().index();
        assert_eq!(readers.finish().0, Vec::from_iter(0..taken));
        assert_eq!(StdArc::strong_count(&first), 1, "the offer is kept");
    });
}

#[test]
fn the_items_that_stay_after_a_withdrawal_are_taken_once() {
    check(2, || {
        let (mut writer, reader) = offers(2);
        publish(&mut writer, 0..4).unwrap();
        let readers = Readers::spawn(reader);
        let taken = writer.withdraw().index();
        publish(&mut writer, taken..3).unwrap();
        assert_eq!(readers.finish().0, [0, 1, 2]);
    });
}

#[test]
fn the_writer_passes_over_a_slot_that_a_preempted_reader_is_copying() {
    static HAS_PASSED_OVER: StdAtomicBool = StdAtomicBool::new(false);
    check(2, || {
        let (mut writer, reader) = offers(2);
        publish(&mut writer, 0..1).unwrap();
        publish(&mut writer, 1..2).unwrap();
        let readers = Readers::spawn(reader);
        let mut expected = Vec::from_iter(0..writer.withdraw().sequence() as u32);
        // The queue is full if each reader occupies a slot.
        if let Some(sequence) = publish(&mut writer, 7..9) {
            HAS_PASSED_OVER.fetch_or(sequence == 3, Ordering::Relaxed);
            expected.extend(7..9);
        }
        assert_eq!(readers.finish().0, expected);
        writer.retire();
        assert!(
            (0..2).all(|_| publish(&mut writer, 0..1).is_some()),
            "a slot is lost"
        );
    });
    assert!(HAS_PASSED_OVER.load(Ordering::Relaxed));
}

#[test]
fn an_old_copy_takes_nothing_from_a_slot_that_was_reused() {
    check(3, || {
        let (mut writer, reader) = offers(1);
        publish(&mut writer, 0..1).unwrap();
        let readers = Readers::spawn(reader);
        writer.retire();
        let end = publish(&mut writer, 1..2).map_or(1, |_| 2);
        assert_eq!(readers.finish().0, Vec::from_iter(0..end));
    });
}

#[test]
fn the_take_of_a_watched_item_is_seen_by_the_writer_or_reported_by_its_reader() {
    check(3, || {
        let (mut writer, reader) = offers(1);
        publish(&mut writer, 0..2).unwrap();
        let readers = Readers::spawn(reader);
        let is_watched = writer.watch(Place::new(0, 1));
        assert!(is_watched || writer.cursor() == Place::new(1, 0));
        let takes = readers.finish().1;
        assert_eq!(takes[0], TakeOutcome::Won);
        assert!(!is_watched || takes[1] == TakeOutcome::Watched);
    });
}

#[test]
fn the_writer_sees_no_ack_without_its_take_and_no_take_without_its_worker() {
    check(3, || {
        let (mut writer, reader) = offers(1);
        publish(&mut writer, 0..2).unwrap();
        let flags = StdArc::new([(); 2].map(|()| AtomicBool::new(false)));
        let theirs = flags.clone();
        let worker = thread::spawn(move || {
            let [has_job, has_acked] = &*theirs;
            has_job.store(true, Ordering::Relaxed);
            assert!(take(&reader).is_some());
            has_acked.store(true, Ordering::Release);
        });
        let [has_job, has_acked] = &*flags;
        let has_acked = has_acked.load(Ordering::Acquire);
        match writer.retire().index() {
            0 => assert!(!has_acked),
            _ => assert!(has_job.load(Ordering::Relaxed)),
        }
        worker.join().unwrap();
    });
}
