//! A durable server that can be killed and restarted, with shorthands for the default namespace.

use pelton_shard::{Kv, KvWrite, SERVER_FILE};
use pelton_testkit::{Client, Server, send_frame};
use serde_json::Value;
use tempfile::TempDir;

pub(super) const NAMESPACE: &str = "/admin/v2/namespaces/public/default";

pub(super) struct Fixture {
    pub(super) server: Server,
}

impl Fixture {
    pub(super) fn start() -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap(), &[])
    }

    /// Starts a server with flags that add to the usual ones, or replace them.
    pub(super) fn start_with(flags: &[&str]) -> Fixture {
        Fixture::open(tempfile::tempdir().unwrap(), flags)
    }

    fn open(dir: TempDir, flags: &[&str]) -> Fixture {
        let mut own = vec!["--shards=2", "--balance=false", "--durability=synced"];
        let name = |flag: &str| flag.split('=').next().map(str::to_owned);
        own.retain(|it| flags.iter().all(|flag| name(flag) != name(it)));
        Fixture {
            server: Server::start_in(dir, &[&own[..], flags].concat()),
        }
    }

    /// Kills the server, and starts it again with more flags.
    pub(super) fn restart_with(self, flags: &[&str]) -> Fixture {
        Fixture::open(self.server.kill(), flags)
    }

    /// Kills the server, adds `records` to its store, and starts it again.
    pub(super) fn restart(self, records: &[(&str, &str)]) -> Fixture {
        let dir = self.server.kill();
        for &(key, value) in records {
            let store = Kv::open(&dir.path().join(SERVER_FILE)).unwrap();
            store
                .apply(&[KvWrite {
                    key: key.into(),
                    value: Some(value.into()),
                }])
                .unwrap();
        }
        Fixture::open(dir, &[])
    }

    /// Sends `"METHOD path body"`. A relative path starts with a topic of the default namespace.
    #[track_caller]
    pub(super) fn expect(&self, status: u16, request: &str) -> Value {
        let (method, rest) = request.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let prefix = if path.starts_with('/') {
            ""
        } else {
            "/admin/v2/persistent/public/default/"
        };
        let (actual, text) = self.server.http(method, &format!("{prefix}{path}"), body);
        assert_eq!(actual, status, "{request}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn run(&self, request: &str) {
        self.expect(204, request);
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"))
    }

    pub(super) fn topic_count(&self) -> usize {
        self.get("").as_array().unwrap().len()
    }

    /// The backlog of subscription `s`.
    pub(super) fn backlog(&self, topic: &str) -> Value {
        self.get(&format!("{topic}/stats"))["subscriptions"]["s"]["msgBacklog"].take()
    }

    pub(super) fn client(&self) -> Client {
        Client::connected(&self.server)
    }

    /// Connects to the owner of a topic with a short name, or else to the first shard. The tests
    /// move only topics with short names.
    pub(super) fn client_for(&self, topic: &str) -> Client {
        match topic.contains('/') {
            true => self.client(),
            false => Client::for_topic(&self.server, topic),
        }
    }

    /// Creates subscription `s` over the wire and leaves it without consumers.
    pub(super) fn subscribe(&self, topic: &str) {
        self.consumer(topic).close_consumer(2);
    }

    /// A client whose consumer 2 is attached to subscription `s`.
    pub(super) fn consumer(&self, topic: &str) -> Client {
        let mut client = self.client();
        client
            .subscribe(topic, "s", pelton_wire::commands::SubType::Shared, 2)
            .unwrap();
        client
    }

    /// Publishes the payloads `[0]`, `[1]` and so on, and closes the producer.
    pub(super) fn publish(&self, topic: &str, count: u8) {
        let mut client = self.client_for(topic);
        client.produce(topic, 1, "p").unwrap();
        let frames: Vec<_> = (0..count)
            .flat_map(|n| send_frame(1, n.into(), &[n]))
            .collect();
        client.write(&frames);
        (0..count).for_each(|n| client.receipt(n.into()));
        client.send(pelton_wire::commands::CloseProducer {
            producer_id: 1,
            ..Default::default()
        });
        client.response(0).unwrap();
    }
}
