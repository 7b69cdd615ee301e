//! Memory topics: runs, limits and buffer reuse.
use std::sync::Arc;

use super::small;
use crate::{Durability, Log, LogEvent, NewEntry, Options, Place, Refused, TopicKey, TopicSlot};

fn entry(body: &[u8], messages: u32) -> NewEntry<'_> {
    NewEntry {
        body,
        messages,
        key_hash: 1,
        producer: 2,
        sequence: 3,
        publish_ms: 4,
        arrived_ns: 5,
        ..NewEntry::default()
    }
}

fn log() -> (Log, TopicSlot) {
    let mut log = Log::in_memory(small());
    let slot = log.open_topic(TopicKey(1), Durability::Memory);
    (log, slot)
}

#[test]
fn runs_return_every_entry_once_and_in_order() {
    let (mut log, slot) = log();
    let mut number = 0u64;
    let mut next = 0;
    let mut messages = 0;
    for turn in 0..200usize {
        for _ in 0..turn % 37 {
            let body = vec![number as u8; (turn * 31 + number as usize * 7) % 3000];
            let appended = log.append(slot, &entry(&body, 2), 9).unwrap();
            assert_eq!(appended.ordinal, number);
            number += 1;
            messages += 2;
        }
        assert_eq!(log.backlog_messages(slot, next), messages);
        while let Some((buf, first, count)) = log.run(slot, next, 10) {
            assert!(count <= 10);
            for at in first..first + count {
                assert!(buf.body(at).iter().all(|&byte| byte == next as u8));
                assert_eq!(log.ordinal(slot, buf.meta(at).position), Some(next));
                next += 1;
                messages -= 2;
            }
        }
        assert_eq!(next, number);
        if turn % 3 == 0 {
            log.trim(slot, next);
            assert_eq!(log.first(slot), next);
        }
    }
    assert!(matches!(log.locate(slot, 0), Place::Absent));
}

#[test]
fn buffers_are_reused_across_turns() {
    let (mut log, slot) = log();
    let mut seen = Vec::new();
    for turn in 0..50 {
        let ordinal = log.append(slot, &entry(b"body", 1), 9).unwrap().ordinal;
        let (buf, ..) = log.run(slot, ordinal, 1).unwrap();
        let memory = Arc::as_ptr(&buf);
        drop(buf);
        log.trim(slot, ordinal + 1);
        if turn < 10 {
            seen.push(memory);
        } else {
            assert!(
                seen.contains(&memory),
                "a buffer was allocated in steady state"
            );
        }
    }
}

#[test]
fn a_full_backlog_refuses_appends_until_a_trim() {
    let mut log = Log::in_memory(Options {
        memory_backlog_bytes: 1 << 20,
        ..small()
    });
    let slot = log.open_topic(TopicKey(1), Durability::Memory);
    let mut count = 0u64;
    while log.append(slot, &entry(&[7; 1000], 1), 9).is_ok() {
        count += 1;
        assert!(count < 2000, "no bound");
    }
    assert_eq!(
        log.append(slot, &entry(&[7; 1000], 1), 9),
        Err(Refused::NoMemory)
    );
    assert_eq!(log.poll_event(), None);
    let held: Vec<_> = (0..count).filter_map(|at| log.run(slot, at, 1)).collect();
    log.trim(slot, count);
    log.flush_turn(10);
    assert_eq!(log.poll_event(), None, "every buffer is still lent");
    drop(held);
    for turn in 0..100 {
        log.flush_turn(11 + turn);
    }
    assert_eq!(log.poll_event(), Some(LogEvent::Room));
    assert!(log.append(slot, &entry(&[7; 1000], 1), 9).is_ok());
}

#[test]
fn idle_topics_cost_a_few_words() {
    let mut log = Log::in_memory(small());
    for key in 0..100_000 {
        let slot = log.open_topic(TopicKey(key), Durability::Memory);
        assert_eq!(log.end(slot), 0);
    }
    assert!(size_of::<crate::topic::table::Topic>() <= 32);
    assert_eq!(log.stats().memory_bytes, 0);
}

#[test]
fn an_entry_longer_than_the_bound_is_refused() {
    let mut log = Log::in_memory(Options {
        entry_bytes_max: 100,
        ..small()
    });
    let slot = log.open_topic(TopicKey(1), Durability::Memory);
    assert_eq!(
        log.append(slot, &entry(&[1; 101], 1), 9),
        Err(Refused::TooLarge)
    );
    assert!(log.append(slot, &entry(&[1; 100], 1), 9).is_ok());
    assert!(log.append(slot, &entry(&[], 1), 9).is_ok());
}

#[test]
fn an_oversized_entry_is_refused_even_if_the_open_buffer_has_room() {
    let mut log = Log::in_memory(Options {
        entry_bytes_max: 100,
        ..small()
    });
    let slot = log.open_topic(TopicKey(1), Durability::Memory);
    log.append(slot, &entry(&[0; 100], 1), 9).unwrap();
    let refused = log.append(slot, &entry(&[0; 101], 1), 9).unwrap_err();
    assert_eq!(refused, Refused::TooLarge);
}

#[test]
fn the_largest_entry_always_fits_the_backlog_and_a_larger_one_is_refused() {
    let options = Options {
        memory_backlog_bytes: 128 << 10,
        ..small()
    };
    let most = options.memory_entry_bytes_max();
    assert_eq!(most, 64 << 10);
    let mut log = Log::in_memory(options);
    let slot = log.open_topic(TopicKey(1), Durability::Memory);
    assert_eq!(
        log.append(slot, &entry(&vec![1; most + 1], 1), 9),
        Err(Refused::TooLarge)
    );
    // Interleave small entries, whose open buffer also takes memory.
    for turn in 0..20 {
        for bytes in [most, 100] {
            let appended = log.append(slot, &entry(&vec![1; bytes], 1), turn);
            let ordinal = appended.expect("it is empty").ordinal;
            log.trim(slot, ordinal + 1);
            log.flush_turn(turn);
        }
    }
}

#[test]
fn only_the_last_emptied_topic_keeps_a_buffer() {
    let mut log = Log::in_memory(Options::default());
    let slots = [1, 2, 3].map(|key| log.open_topic(TopicKey(key), Durability::Memory));
    for slot in slots {
        for ordinal in 0..5_000 {
            log.append(slot, &entry(&[7; 70], 1), 9).unwrap();
            log.trim(slot, ordinal + 1);
        }
        assert_eq!(log.stats().memory_bytes, 1_024);
    }
}

#[test]
fn the_charges_of_the_topics_add_up_to_the_backlog() {
    let mut log = Log::in_memory(Options {
        memory_backlog_bytes: 1 << 20,
        ..small()
    });
    let slots = [1, 2, 3].map(|key| log.open_topic(TopicKey(key), Durability::Memory));
    let mut refused = 0;
    for step in 0..5_000_usize {
        let slot = slots[step * step / 7 % 3];
        let body = vec![7; 1 << (step * 5 % 17)];
        refused += usize::from(log.append(slot, &entry(&body, 1), 9).is_err());
        if step % 5 == 0 {
            log.run(slot, log.end(slot).saturating_sub(1), 1);
        }
        if step % 61 == 0 {
            log.trim(slot, log.end(slot).saturating_sub(step as u64 % 3));
        }
        log.flush_turn(9);
        let charges = slots.map(|slot| log.memory_bytes_of(slot));
        assert_eq!(charges.iter().sum::<u64>(), log.stats().memory_bytes);
    }
    assert!(refused > 0);
}

#[test]
fn a_larger_free_buffer_does_not_take_a_topic_into_the_reserve() {
    let mut log = Log::in_memory(Options {
        memory_backlog_bytes: 1 << 20,
        ..small()
    });
    let [source, destination] = [1, 2].map(|key| log.open_topic(TopicKey(key), Durability::Memory));
    let body = vec![7; 512 << 10];
    // Leaves a free buffer that is four times as large as the following entries need.
    log.append(source, &entry(&body, 1), 9).unwrap();
    log.run(source, 0, 1);
    log.trim(source, 1);
    let small = entry(&body[..130_000], 1);
    while log.append(source, &small, 9).is_ok() {}
    let (used, limit) = log.backlog_memory();
    assert!(used <= limit / 8 * 7, "{used}");
    log.append(destination, &entry(&body, 1), 9).unwrap();
}

#[test]
fn an_overdraft_makes_room_for_one_entry() {
    let mut log = Log::in_memory(Options {
        memory_backlog_bytes: 1 << 20,
        ..small()
    });
    let [first, second, third] =
        [1, 2, 3].map(|key| log.open_topic(TopicKey(key), Durability::Memory));
    let body = vec![7; 512 << 10];
    let large = entry(&body, 1);
    log.append(first, &large, 9).unwrap();
    log.append(second, &large, 9).unwrap();
    assert_eq!(log.append(third, &large, 9), Err(Refused::NoMemory));
    log.overdraw(third, body.len(), false);
    log.append(third, &large, 9).unwrap();
    assert_eq!(log.append(third, &large, 9), Err(Refused::NoMemory));
}
