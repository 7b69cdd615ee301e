//! One port for all shards, advertised ports and named listeners.

use pelton::Engine;
use pelton::error::ErrorKind;
use pelton_testkit::{Client, Server};
use pelton_wire::commands::{Command, Connect, Lookup, Ping, Producer, SubType};
use serde_json::Value;

use crate::embedded::{Ports, TOPICS, both_ports};
use crate::failed::Failed;

/// The URL and whether to connect through the service URL, or the error.
type Found = Result<(String, bool), String>;

fn lookup(client: &mut Client, topic: &str, listener: Option<&str>) -> Found {
    client.send(Lookup {
        topic,
        advertised_listener_name: listener,
        ..Lookup::default()
    });
    client.expect("LOOKUP_RESPONSE", |command| match command {
        Command::LookupResponse(it) => Some(match it.broker_service_url {
            Some(url) => Ok((url.to_owned(), it.proxy_through_service_url())),
            None => Err(it.message.unwrap_or_default().to_owned()),
        }),
        _ => None,
    })
}

fn connect_to<'a>(url: &'a str, client_version: &'a str) -> Connect<'a> {
    Connect {
        client_version,
        protocol_version: Some(20),
        proxy_to_broker_url: url.strip_prefix("pulsar://"),
        ..Connect::default()
    }
}

fn stats(server: &Server, topic: &str) -> Value {
    server.get(&format!("{TOPICS}/{topic}/stats"))["pelton"].take()
}

/// Creates topics until one is on `shard`.
fn topic_on(server: &Server, shard: u32) -> String {
    let is_there = |topic: &String| {
        server.http("PUT", &format!("{TOPICS}/{topic}"), "");
        stats(server, topic)["shard"] == shard
    };
    let found = (0..200).map(|id| format!("t{id}")).find(is_there);
    found.expect("a topic on that shard")
}

fn two_shards(flags: &[&str]) -> Server {
    Server::start(&[&["--shards", "2", "--balance=false"], flags].concat())
}

#[test]
fn the_first_port_leads_to_the_owner_of_each_topic() {
    let server = Server::start(&["--shards", "3", "--balance=false"]);
    for shard in 0..3 {
        let topic = &topic_on(&server, shard);
        let (url, is_proxied) = lookup(&mut Client::connected(&server), topic, None).unwrap();
        assert!(is_proxied);
        let mut client = Client::raw(&server);
        // What follows CONNECT has been read by the first shard.
        let producer = Producer {
            topic,
            ..Producer::default()
        };
        client.send_all([connect_to(&url, "raw").into(), producer.into()]);
        assert_eq!(client.response(0), Ok(()));
        assert_eq!(client.subscribe(topic, "s", SubType::Shared, 2), Ok(()));
        client.flow(2, 1);
        client.publish(0, 0, b"m");
        assert_eq!(client.receive(), b"m");
        assert_eq!(stats(&server, topic)["clientsThroughMesh"], 0);
    }
    server.terminate();
    let report = server.stdout.iter().next().unwrap();
    let only_loss = "0 entries drained, 3 messages of memory topics discarded";
    assert!(report.ends_with(only_loss), "{report}");
}

#[test]
fn a_connection_that_cannot_be_handed_over_is_served_where_it_is() {
    let server = two_shards(&[]);
    let topic = &topic_on(&server, 1);
    let url = format!("pulsar://{}", server.owner_of(topic));
    let mut unknown = Client::raw(&server);
    let mut pinging = Client::raw(&server);
    unknown.send(connect_to("pulsar://no-port", "raw"));
    assert_eq!(unknown.produce(topic, 1, "a"), Ok(()));
    assert_eq!(stats(&server, topic)["clientsThroughMesh"], 1);
    pinging.send_all([Ping {}.into(), connect_to(&url, "raw").into()]);
    assert!(pinging.expect("a command", |it| Some(matches!(it, Command::Pong(_)))));
    assert_eq!(pinging.produce(topic, 1, "b"), Ok(()));
}

#[test]
fn a_handed_over_connection_counts_against_the_limit_of_its_shard() {
    let server = two_shards(&["--max-connections", "1"]);
    let url = format!("pulsar://{}", server.owner_of(&topic_on(&server, 1)));
    let is_served = |client: &mut Client| {
        client.send(connect_to(&url, "raw"));
        client.find(|_, _| Some(())).is_some()
    };
    let mut first = Client::raw(&server);
    assert!(is_served(&mut first));
    assert!(!is_served(&mut Client::raw(&server)));
    Client::connected(&server).ping();
}

#[test]
fn lookups_return_the_advertised_ports_and_listeners() {
    let listeners = "one:pulsar://a.test:3,each:pulsar://b.test:4,each:pulsar://c.test:5";
    let server = two_shards(&[
        "--advertised-ports=1,2",
        "--advertised-listeners",
        listeners,
    ]);
    let topic = &topic_on(&server, 1);
    let mut client = Client::connected(&server);
    let mut find = |listener| lookup(&mut client, topic, listener);
    assert_eq!(find(None), Ok(("pulsar://127.0.0.1:2".into(), false)));
    assert_eq!(find(Some("each")), Ok(("pulsar://c.test:5".into(), false)));
    assert!(find(Some("one")).unwrap().1);
    assert!(find(Some("other")).unwrap_err().contains("other listener"));
    for (query, address) in [
        ("", "127.0.0.1:2"),
        ("?listenerName=one", "a.test:3"),
        ("?listenerName=each", "c.test:5"),
    ] {
        assert_eq!(server.owner_of(&format!("{topic}{query}")), address);
    }
}

#[test]
fn a_redirect_has_a_url_only_if_the_client_can_use_it() {
    let named = ["--advertised-listeners=a:pulsar://a.test:1"];
    for (flags, version, names_shard, has_url) in [
        (&[][..], "Pulsar-Java", false, true),
        (&[], "Pulsar Go", true, true),
        (&[], "Pulsar Go", false, false),
        (&["--advertised-ports=1"], "Pulsar-Java", true, false),
        (&named, "Pulsar-Java", true, false),
    ] {
        let server = two_shards(flags);
        let topic = &topic_on(&server, 0);
        let mut client = Client::raw(&server);
        let url = format!("pulsar://{}", server.address);
        client.send(connect_to(if names_shard { &url } else { "" }, version));
        assert_eq!(client.produce(topic, 1, "p"), Ok(()));
        server.update("PUT", &format!("{TOPICS}/{topic}/unload"), "");
        let found = client.expect("CLOSE_PRODUCER", |command| match command {
            Command::CloseProducer(close) => Some(close.assigned_broker_service_url.is_some()),
            _ => None,
        });
        assert_eq!(found, has_url, "{flags:?} {version} {names_shard}");
    }
}

#[test]
fn an_embedded_server_has_the_same_options() {
    let engine = Engine::in_memory().open().unwrap();
    for (builder, cause) in [
        (both_ports().advertised_ports([1, 2]), "2 advertised ports"),
        (both_ports().advertised_tls_ports([1, 2]), "TLS ports"),
        (both_ports().advertised_ports([0]), "cannot be 0"),
        (both_ports().advertised_listener("a", "a:1"), "HOST:PORT"),
    ] {
        let error = builder.start(&engine).unwrap_err();
        assert!(error.failed_with(ErrorKind::Invalid, cause), "{error}");
    }
    let builder = both_ports().advertised_ports([1]);
    let builder = builder.advertised_listener("a", "pulsar://a.test:2");
    let server = builder.start(&engine).unwrap();
    let mut client = Ports::of(&server).client();
    for (listener, url) in [(None, "127.0.0.1:1"), (Some("a"), "a.test:2")] {
        let expected = (format!("pulsar://{url}"), false);
        assert_eq!(lookup(&mut client, "t", listener), Ok(expected));
    }
}
