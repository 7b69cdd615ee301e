//! Seeded grants, revocations, logins and requests, against a model of who may do and see what.
//!
//! `PELTON_E2E_SEEDS=N` runs N seeds, and `PELTON_E2E_SEED=N` starts at seed N.

use std::collections::BTreeMap;

use pelton_testkit::Client;
use pelton_wire::commands::{Command, SubType};
use serde_json::json;

use super::{TokenServer, connect_with};

use crate::volume::volume;

const STEPS: u64 = 150;

const ROLES: [&str; 3] = ["ann", "bob", "cy"];
const RIGHTS: [&str; 3] = ["produce", "consume", "admin"];
const AUDIENCES: [Option<&str>; 3] = [None, Some("here"), Some("there")];
const NAMESPACES: [&str; 3] = ["acme/north", "acme/south", "beta/east"];
const TOPICS: [&str; 4] = [
    "acme/north/t",
    "acme/north/u",
    "acme/south/t",
    "beta/east/t",
];

/// The server refuses an address after 20 failed logins in a second, and each attempt here is two.
const FAILED_LOGINS_MAX: u32 = 8;

/// The rights of a role in a tenant, a namespace or a topic.
#[derive(Default)]
struct Model(BTreeMap<(&'static str, &'static str), Vec<&'static str>>);

impl Model {
    fn allows(&self, role: &str, any_of: &[&str], name: &str) -> bool {
        self.0.iter().any(|(&(holder, scope), rights)| {
            let covers = name == scope || name.starts_with(&format!("{scope}/"));
            holder == role && covers && any_of.iter().any(|it| rights.contains(it))
        })
    }
}

/// A connection with one producer or consumer, whose id is 1.
struct Endpoint {
    client: Client,
    role: &'static str,
    right: &'static str,
    topic: &'static str,
}

struct World {
    rng: fastrand::Rng,
    server: TokenServer,
    audience: Option<&'static str>,
    tokens: BTreeMap<(&'static str, Option<&'static str>), String>,
    /// A superuser's connection, with a producer for each topic.
    root: Client,
    model: Model,
    endpoints: Vec<Endpoint>,
    failed_logins: u32,
    closes: u32,
    step: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let audience = AUDIENCES[seed as usize % 2];
        let server = TokenServer::start(audience.map_or(&[], |_| &["--token-audience=here"]));
        let mut tokens = BTreeMap::new();
        for role in ROLES.into_iter().chain(["root"]) {
            for audience in AUDIENCES {
                let flags = audience.map_or(Vec::new(), |it| vec!["--audience", it]);
                tokens.insert((role, audience), server.token_with(role, &flags));
            }
        }
        let mut root = log_in(&server, &tokens[&("root", audience)]);
        root.expect_connected();
        let mut world = World {
            rng: fastrand::Rng::with_seed(seed),
            server,
            audience,
            tokens,
            root,
            model: Model::default(),
            endpoints: Vec::new(),
            failed_logins: 0,
            closes: 0,
            step: 0,
        };
        world.change("PUT", "tenants/acme", "{}");
        world.change("PUT", "tenants/beta", "{}");
        for (topic, id) in TOPICS.into_iter().zip(0..) {
            world.root.produce(topic, id, "root").unwrap();
        }
        world
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.usize(..all.len())]
    }

    fn request(&self, role: &'static str, method: &str, path: &str, body: &str) -> (u16, String) {
        let bearer = format!("Bearer {}", self.tokens[&(role, self.audience)]);
        self.server.request(method, path, &bearer, body)
    }

    fn change(&self, method: &str, path: &str, body: &str) {
        let (status, text) = self.request("root", method, &format!("/admin/v2/{path}"), body);
        assert_eq!(status, 204, "{method} {path}: {text}");
    }

    /// Replaces the rights of a role in a namespace or on a topic.
    fn grant(&mut self) {
        let (scope, kind, possible) = match self.rng.bool() {
            true => (self.pick(&NAMESPACES), "namespaces", &RIGHTS[..]),
            false => (self.pick(&TOPICS), "persistent", &RIGHTS[..2]),
        };
        let role = self.pick(&ROLES);
        let rights = Vec::from_iter(possible.iter().copied().filter(|_| self.rng.u8(..3) == 0));
        let path = format!("{kind}/{scope}/permissions/{role}");
        if !rights.is_empty() {
            self.change("POST", &path, &json!(rights).to_string());
            self.model.0.insert((role, scope), rights);
        } else if self.model.0.remove(&(role, scope)).is_some() {
            self.change("DELETE", &path, "");
        }
    }

    /// Gives a tenant one administrator, or none.
    fn appoint(&mut self) {
        let tenant = self.pick(&["acme", "beta"]);
        let admin = self.rng.bool().then(|| self.pick(&ROLES));
        let body = json!({ "adminRoles": admin.as_slice() }).to_string();
        self.change("POST", &format!("tenants/{tenant}"), &body);
        self.model.0.retain(|it, _| it.1 != tenant);
        (self.model.0).extend(admin.map(|role| ((role, tenant), RIGHTS.to_vec())));
    }

    fn attach(&mut self) {
        let (role, topic) = (self.pick(&ROLES), self.pick(&TOPICS));
        let (right, name) = (self.pick(&RIGHTS[..2]), self.step.to_string());
        let mut client = log_in(&self.server, &self.tokens[&(role, self.audience)]);
        client.expect_connected();
        let result = match right {
            "produce" => client.produce(topic, 1, &name),
            _ => client.subscribe(topic, &name, SubType::Shared, 1),
        };
        if !self.model.allows(role, &[right], topic) {
            let reason = result.expect_err("the role lacks the right");
            return assert!(reason.starts_with("Authorization"), "{reason}");
        }
        assert_eq!(result, Ok(()), "{role} may {right} on {topic}");
        if right == "consume" {
            client.flow(1, u32::MAX / 2);
        }
        self.endpoints.push(Endpoint {
            client,
            role,
            right,
            topic,
        });
    }

    /// Passes a message through each endpoint. One without its right must be closed instead.
    fn check_endpoints(&mut self) {
        let (step, mark) = (self.step, self.step.to_string());
        // The marks come last, so that a consumer which has its mark has nothing left to read.
        self.endpoints.sort_by_key(|it| it.right == "consume");
        let mut marked = Vec::new();
        self.endpoints.retain_mut(|it| {
            if it.right == "produce" {
                it.client.publish(1, step, b"");
            } else if !marked.contains(&it.topic) {
                marked.push(it.topic);
                let id = TOPICS.iter().position(|&topic| topic == it.topic).unwrap();
                self.root.publish(id as u64, step, mark.as_bytes());
                self.root.receipt(step);
            }
            let (role, right, topic) = (it.role, it.right, it.topic);
            let is_allowed = self.model.allows(role, &[right], topic);
            let has_passed = it
                .client
                .expect_entry("a result", |command, content| match command {
                    Command::Message(_) if is_allowed => {
                        let entry = pelton_wire::Entry::decode(content).unwrap();
                        (entry.payload == mark.as_bytes()).then_some(true)
                    }
                    Command::Message(_) | Command::SendReceipt(_) => Some(true),
                    Command::CloseProducer(_) | Command::CloseConsumer(_) => Some(false),
                    _ => None,
                });
            assert_eq!(has_passed, is_allowed, "{role}, {right} on {topic}");
            self.closes += u32::from(!is_allowed);
            is_allowed
        });
    }

    /// A list or a report names exactly the namespaces in which the role has a right.
    fn list(&mut self) {
        let role = self.pick(&ROLES);
        let (path, covered) = self.pick(&[
            ("/metrics", &NAMESPACES[..]),
            ("/pelton/overview", &NAMESPACES),
            ("/admin/v2/namespaces/acme", &NAMESPACES[..2]),
            ("/admin/v2/namespaces/beta", &NAMESPACES[2..]),
            // These name a topic only while something in it waits.
            ("/pelton/explain", &[]),
            ("/pelton/trace", &[]),
        ]);
        let (_, body) = self.request(role, "GET", path, "");
        for namespace in NAMESPACES {
            let may_see = self.model.allows(role, &RIGHTS, namespace);
            if !may_see || covered.contains(&namespace) {
                let what = format!("{role}, {namespace} in {path}");
                assert_eq!(body.contains(namespace), may_see, "{what}: {body}");
            }
        }
        let (_, tenants) = self.request(role, "GET", "/admin/v2/tenants", "");
        for (tenant, own) in [("acme", &NAMESPACES[..2]), ("beta", &NAMESPACES[2..])] {
            let may_see = own.iter().any(|it| self.model.allows(role, &RIGHTS, it));
            assert_eq!(tenants.contains(tenant), may_see, "{role}: {tenants}");
        }
    }

    /// A grant on a topic opens no route.
    fn inspect(&mut self) {
        let (role, topic) = (self.pick(&ROLES), self.pick(&TOPICS));
        let namespace = topic.rsplit_once('/').unwrap().0;
        let (path, any_of) = match self.rng.u8(..4) {
            0 => (format!("/pelton/explain?topic={topic}"), &RIGHTS[..]),
            1 => (format!("/admin/v2/persistent/{topic}/stats"), &RIGHTS[2..]),
            2 => (
                format!("/admin/v2/persistent/{topic}/subscriptions"),
                &RIGHTS[2..],
            ),
            _ => (
                format!("/admin/v2/namespaces/{namespace}/permissions"),
                &RIGHTS[2..],
            ),
        };
        let is_allowed = self.model.allows(role, any_of, namespace);
        let (status, body) = self.request(role, "GET", &path, "");
        let expected = if is_allowed { 200 } else { 403 };
        assert_eq!(status, expected, "{role}, {path}: {body}");
    }

    /// Both ports accept a token only if it has the server's audience, even that of a superuser.
    fn try_audience(&mut self) {
        let role = self.pick(&["root", ROLES[0], ROLES[1]]);
        let audience = self.pick(&AUDIENCES);
        let (token, is_valid) = (&self.tokens[&(role, audience)], audience == self.audience);
        self.failed_logins += u32::from(!is_valid);
        let bearer = format!("Bearer {token}");
        let (status, _) = self.server.request("GET", "/metrics", &bearer, "");
        assert_eq!(status, if is_valid { 200 } else { 401 }, "{audience:?}");
        let mut client = log_in(&self.server, token);
        match is_valid {
            true => client.expect_connected(),
            false => assert!(client.expect_auth_error().contains("aud")),
        }
    }
}

fn log_in(server: &TokenServer, token: &str) -> Client {
    let mut client = Client::raw(&server.server);
    client.send(connect_with("token", token.as_bytes()));
    client
}

#[test]
fn a_role_does_and_sees_exactly_what_it_was_granted() {
    let number = |name| Some(std::env::var(name).ok()?.parse::<u64>().expect(name));
    let first = number("PELTON_E2E_SEED").unwrap_or(0);
    let (mut closes, mut failed_logins) = (0, 0);
    for seed in first..first + number("PELTON_E2E_SEEDS").unwrap_or(volume(2, 4)) {
        println!("PELTON_E2E_SEED={seed}");
        let mut world = World::new(seed);
        for step in 0..STEPS {
            world.step = step;
            match world.rng.u8(..20) {
                0..5 => world.grant(),
                5 => world.appoint(),
                6..13 => world.attach(),
                13..16 => world.list(),
                16 if world.failed_logins < FAILED_LOGINS_MAX => world.try_audience(),
                _ => world.inspect(),
            }
            world.check_endpoints();
        }
        closes += world.closes;
        failed_logins += world.failed_logins;
    }
    assert!(closes > 0 && failed_logins > 0, "the seeds test too little");
}
