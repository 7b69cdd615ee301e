//! Directories without a socket: in use, stopped, or visited by a server.

use std::process::Command;

use pelton::{Engine, InitialPosition, Message};
use pelton_testkit::{Server, TIMEOUT, binary, serve};

use super::fixture::{Cli, assert_has, backlog, output_of, small, with_backlog, with_letters};

const RETURN: &str = "topics return-dead-letters jobs-s-DLQ --all";

#[test]
fn a_directory_in_use_says_how_to_get_a_socket_and_gets_no_verdict() {
    let home = tempfile::tempdir().unwrap();
    let data = home.path().join("data");
    let (engine, cli) = (small(&data).open().unwrap(), Cli::dir(&data));
    let backup = format!("backup {}/copy", home.path().display());
    for line in [
        "top",
        "explain",
        "peek t",
        "trace -",
        "topics list",
        "topics stats t",
        "subscriptions list t",
        &backup,
        RETURN,
    ] {
        cli.fails(line, "Builder::control(true)");
    }
    let verify = || output_of(Command::new(binary()).args(["log", "verify"]).arg(&data));
    let holder = format!("in use by process {}", std::process::id());
    assert_has(
        &verify().unwrap_err(),
        &[&holder, "no verdict", "Builder::control(true)"],
    );
    drop(engine);
    assert_has(&verify().unwrap(), &["sound"]);
    cli.fails("top", "no program is using this directory");
}

#[test]
fn a_look_through_a_server_changes_nothing_for_the_library() {
    let dir = tempfile::tempdir().unwrap();
    let describe = |engine: &Engine| {
        let topics = engine.topics().unwrap().into_iter().map(|it| {
            let topic = engine.topic(&it.name).open().unwrap();
            let subscriptions = topic.subscriptions().unwrap().into_iter();
            let backlogs = Vec::from_iter(subscriptions.map(|it| (it.name, it.backlog_messages)));
            (it.name, it.durability, topic.policy().unwrap(), backlogs)
        });
        (engine.shards(), Vec::from_iter(topics))
    };
    let engine = small(dir.path()).shards(2).open().unwrap();
    with_letters(&engine);
    with_backlog(&engine, "orders/eu", &["a"]);
    engine.topic("parts").open_partitioned(2).unwrap();
    let prices = engine.topic("prices").open().unwrap();
    prices.set_compaction(true).unwrap();
    prices
        .producer()
        .open()
        .unwrap()
        .send_message(Message::from("1").key(b"a"))
        .unwrap()
        .wait()
        .unwrap();
    let before = describe(&engine);
    assert!(engine.shutdown(TIMEOUT).clean);

    let server = Server::run(&mut serve(&[binary()], dir.path()));
    for line in ["top", "explain", "topics stats parts", "peek jobs-s-DLQ"] {
        Cli::url(server.address_of("http")).ok(line);
    }
    Cli::dir(dir.path()).fails(RETURN, "use --url");
    server.stop();

    assert_eq!(describe(&small(dir.path()).open().unwrap()), before);
    assert_eq!(Cli::dir(dir.path()).ok(RETURN), "returned 2 dead letters\n");
    let engine = small(dir.path()).open().unwrap();
    assert_eq!(backlog(&engine.topic("jobs").open().unwrap()), 2);
    let parts = engine.topic("parts").open_partitioned(3).unwrap();
    parts
        .create_subscription("s", InitialPosition::Earliest)
        .unwrap();
}

#[test]
fn messages_without_a_subscription_outlast_the_library_and_commands_that_look() {
    let dir = tempfile::tempdir().unwrap();
    with_letters(&small(dir.path()).open().unwrap());
    let server = Server::run(&mut serve(&[binary()], dir.path()));
    for line in ["produce unclaimed a", "consume unclaimed -n 1"] {
        let url = format!("--url=pulsar://{}", server.address);
        output_of(Command::new(binary()).args(line.split(' ')).arg(url)).unwrap();
    }
    server.stop();

    // Any spelling of the name will do.
    let returned = Cli::dir(dir.path()).ok(&RETURN.replace("jobs", "public/default/jobs"));
    assert_eq!(returned, "returned 2 dead letters\n");

    let server = Server::run(&mut serve(&[binary()], dir.path()));
    let created = Cli::url(server.address_of("http")).json("subscriptions create unclaimed s");
    assert_eq!(created["backlog"], 1);
}
