//! The acks of an atomic write beside other records of their cursor.

use super::{World, small};
use crate::fake::Rng;
use crate::{AckDelta, AtomicAck, SubKey, Ticket, TopicSlot};

const SUB: SubKey = SubKey(1);

fn write_ack(world: &mut World, slot: TopicSlot, ordinal: u64) -> Ticket {
    let acks = [AtomicAck {
        slot,
        sub: SUB,
        ordinal,
    }];
    world
        .log
        .append_all(std::iter::empty(), &acks, world.now_ns, drop)
        .unwrap()
}

#[test]
fn the_start_of_a_cursor_does_not_erase_an_ack_in_its_block() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    let [start, _, input] = [b"a", b"b", b"c"].map(|it| world.publish(slot, it));
    let opened = world.log.open_sub(slot, SUB, Some(start));
    assert_eq!(write_ack(&mut world, slot, 2), opened);
    world.run_until_idle();
    let (_, recovered) = World::open(world.crash(&mut Rng(1)), small()).unwrap();
    assert_eq!(
        Vec::from_iter(recovered.cursors[0].acked_positions()),
        [input]
    );
}

#[test]
fn a_plain_ack_of_an_input_is_not_durable_before_the_write() {
    let mut world = World::new(small());
    let slot = world.topic(1);
    world.log.open_sub(slot, SUB, None);
    let input = world.publish(slot, b"a");
    let write = write_ack(&mut world, slot, 0);
    world.turn();
    assert_eq!(world.in_flight_syncs(), 1);
    let plain = world.log.ack_record(slot, SUB, AckDelta::MarkDelete(input));
    assert!(plain >= write, "{plain:?} completes before {write:?}");
}
