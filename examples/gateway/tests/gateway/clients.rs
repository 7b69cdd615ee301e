//! What clients are told, and that one cannot harm another.

use std::io::{ErrorKind, Write as _};
use std::net::Shutdown;

use crate::harness::{Gateway, order};

/// Sends `input` on a new connection, and returns all that the gateway answers.
fn exchange(gateway: &Gateway, input: &[Vec<u8>]) -> Vec<String> {
    let mut connection = gateway.connect();
    connection.send(&input.concat());
    // This fails if the gateway has closed the connection already.
    let _ = connection.socket().shutdown(Shutdown::Write);
    std::iter::from_fn(|| connection.line()).collect()
}

#[test]
fn a_resent_order_is_a_duplicate_also_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(dir.path());
    let orders = [order(7, 1, 0, 2), order(7, 2, 3, 1), order(7, 3, 0, 0)];
    assert_eq!(
        exchange(&gateway, &orders[..2]),
        ["1 booked 500", "2 rejected unknown item"]
    );
    assert_eq!(
        exchange(&gateway, &orders[1..]),
        ["2 duplicate", "3 rejected zero quantity"]
    );

    gateway.kill();
    let gateway = Gateway::start(dir.path());
    assert_eq!(
        exchange(&gateway, &orders),
        ["1 duplicate", "2 duplicate", "3 duplicate"]
    );
    assert_eq!(
        exchange(&gateway, &[order(8, 1, 2, u32::MAX)]),
        ["1 booked 8585639622705"]
    );
}

#[test]
fn bad_input_ends_only_its_own_connection() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(dir.path());
    let mut bystander = gateway.connect();
    let split = order(9, 1, 1, 1);
    bystander.send(&split[..10]);

    for (client, bad, error) in [
        (
            1,
            order(1, 3, 0, 1),
            "order 3 is out of sequence; the next is 2",
        ),
        (
            2,
            order(2, 0, 0, 1),
            "order 0 is out of sequence; the next is 2",
        ),
        (3, order(9, 1, 0, 1), "this connection belongs to client 3"),
        (4, b"hello\n".to_vec(), "the input ends within an order"),
    ] {
        let answers = exchange(&gateway, &[order(client, 1, 0, 1), bad]);
        assert_eq!(answers, ["1 booked 250", &format!("error {error}")]);
        assert_eq!(
            exchange(&gateway, &[order(client, 2, 0, 1)]),
            ["2 booked 250"]
        );
    }
    assert_eq!(
        exchange(&gateway, &[vec![0xff; 100]]),
        [format!(
            "error order {} is out of sequence; the next is 1",
            u64::MAX
        )]
    );

    bystander.send(&split[10..]);
    assert_eq!(bystander.line().unwrap(), "1 booked 320");
}

#[test]
fn a_client_that_floods_and_does_not_read_holds_up_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let gateway = Gateway::start(dir.path());
    let mut greedy = gateway.connect();
    let flood = order(1, 1, 0, 1).repeat(1000);
    let mut sent = 0;
    greedy.socket().set_nonblocking(true).unwrap();
    loop {
        match greedy.socket().write(&flood[sent % flood.len()..]) {
            Ok(bytes) => sent += bytes,
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => panic!("{error}"),
        }
    }

    assert_eq!(exchange(&gateway, &[order(2, 1, 0, 1)]), ["1 booked 250"]);

    greedy.socket().set_nonblocking(false).unwrap();
    assert_eq!(greedy.line().unwrap(), "1 booked 250");
    for _ in 1..1000 {
        assert_eq!(greedy.line().unwrap(), "1 duplicate");
    }
}
