//! Conflicts over producer names and subscriptions, whose owner is pinged first.

use pelton_testkit::{Client, Server};
use pelton_wire::NO_ID;
use pelton_wire::commands::{Command, Pong, SubType, Subscribe, Unsubscribe};

const TOPIC: &str = "named";

fn is_ping(command: Command<'_>) -> Option<()> {
    matches!(command, Command::Ping(_)).then_some(())
}

#[test]
fn an_owner_keeps_its_name_only_if_it_answers_the_ping() {
    let server = Server::start(&[]);
    let mut owner = Client::connected(&server);
    assert_eq!(owner.produce(TOPIC, 1, "p"), Ok(()));
    assert_eq!(owner.subscribe(TOPIC, "s", SubType::Exclusive, 2), Ok(()));
    // A conflict within one connection needs no ping.
    let busy = owner.produce(TOPIC, 3, "p").expect_err("the name is taken");
    assert!(busy.contains("ProducerBusy"), "{busy}");

    let mut newcomer = Client::connected(&server);
    let produce = |newcomer: &mut Client| {
        newcomer.send(pelton_wire::commands::Producer {
            topic: TOPIC,
            producer_id: 4,
            request_id: 4,
            producer_name: Some("p"),
            ..pelton_wire::commands::Producer::default()
        });
    };
    let subscribe = |newcomer: &mut Client| {
        newcomer.send(Subscribe {
            topic: TOPIC,
            subscription: "s",
            sub_type: SubType::Exclusive,
            consumer_id: 5,
            request_id: 5,
            ..Subscribe::default()
        });
    };
    // Sequentially, because a PONG counts only for earlier probes.
    produce(&mut newcomer);
    owner.expect("PING", is_ping);
    owner.send(Pong {});
    let busy = newcomer.response(4).expect_err("the name is taken");
    assert!(busy.contains("ProducerBusy"), "{busy}");
    subscribe(&mut newcomer);
    owner.expect("PING", is_ping);
    owner.send(Pong {});
    let busy = newcomer.response(5).expect_err("the name is taken");
    assert!(busy.contains("ConsumerBusy"), "{busy}");

    // Now the owner stays silent and is closed. The newcomer is served meanwhile.
    produce(&mut newcomer);
    subscribe(&mut newcomer);
    owner.expect("PING", is_ping);
    newcomer.ping();
    let mut granted = [(); 2].map(|()| {
        newcomer.expect("an answer", |command| match command {
            Command::ProducerSuccess(success) => Some(success.request_id),
            Command::Success(success) => Some(success.request_id),
            Command::Error(error) => panic!("{error:?}"),
            _ => None,
        })
    });
    granted.sort_unstable();
    assert_eq!(granted, [4, 5]);
    owner.wait_closed();
    server.expect_log(&[&owner.peer(), "another client wants its producer name"]);
}

#[test]
fn unsubscribing_with_other_consumers_requires_force() {
    let server = Server::start(&[]);
    let mut other = Client::connected(&server);
    let mut client = Client::connected(&server);
    assert_eq!(other.subscribe(TOPIC, "s", SubType::Shared, 1), Ok(()));
    assert_eq!(client.subscribe(TOPIC, "s", SubType::Shared, 2), Ok(()));
    let unsubscribe = |client: &mut Client, request_id, force| {
        client.send(Unsubscribe {
            consumer_id: 2,
            request_id,
            force: Some(force),
        });
        client.response(request_id)
    };
    let busy = unsubscribe(&mut client, 3, false).expect_err("the subscription is in use");
    assert!(busy.contains("Metadata"), "{busy}");
    assert_eq!(unsubscribe(&mut client, 4, true), Ok(()));
    let closed = other.expect("CLOSE_CONSUMER", |command| match command {
        Command::CloseConsumer(close) => Some((close.consumer_id, close.request_id)),
        _ => None,
    });
    assert_eq!(closed, (1, NO_ID));
    // The subscription was deleted, so it can be recreated with another type.
    assert_eq!(client.subscribe(TOPIC, "s", SubType::Exclusive, 5), Ok(()));
}

#[test]
fn one_subscriber_waits_for_a_silent_owner_and_the_next_is_refused() {
    let server = Server::start(&[]);
    let [mut owner, mut newcomers] = [(); 2].map(|()| Client::connected(&server));
    assert_eq!(owner.subscribe(TOPIC, "s", SubType::Exclusive, 1), Ok(()));
    newcomers.send_all([2, 3].map(|id| {
        Command::from(Subscribe {
            topic: TOPIC,
            subscription: "s",
            consumer_id: id,
            request_id: id,
            ..Subscribe::default()
        })
    }));
    let first = newcomers.expect("an answer", |it| Some(format!("{it:?}")));
    assert!(first.contains("ConsumerBusy"), "{first}");
    assert_eq!(newcomers.response(2), Ok(()));
}
