//! Each server's settings. The README gives the reasons.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};

use super::nats::Nats;
use super::process::{Process, free_ports};
use super::pulsar::Pulsar;
use super::redis::Redis;
use super::server::Server;
use crate::options::Options;

/// The oldest Java that runs Pulsar's broker.
const JAVA_MIN: u32 = 21;

pub fn redis(options: &Options, data: &Path) -> Result<Server> {
    let (program, [port]) = (options.home.join("redis/bin/redis-server"), free_ports()?);
    let config = format!(
        "bind 127.0.0.1\nport {port}\nappendonly yes\nappendfsync always\nsave \"\"\n\
         auto-aof-rewrite-percentage 0\n"
    );
    let dir = directory(data, "redis", &config)?;
    let label = format!("Redis {} Streams", version(&program)?);
    let mut process = Process::spawn(&program, ["./server.conf"], &dir)?;
    let client = process.when_ready(|| Redis::connect(port))?;
    Server::new(label, process, client, options.duration / 6)
}

pub fn nats(options: &Options, data: &Path) -> Result<Server> {
    let (program, [port]) = (options.home.join("nats/nats-server"), free_ports()?);
    let config = format!(
        "listen: 127.0.0.1:{port}\nping_interval: \"1h\"\n\
         jetstream {{ store_dir: \"data\", sync_interval: always }}\n"
    );
    let dir = directory(data, "nats", &config)?;
    let label = format!("NATS {} JetStream", version(&program)?);
    let mut process = Process::spawn(&program, ["--config", "server.conf"], &dir)?;
    let client = process.when_ready(|| Nats::connect(port))?;
    Server::new(label, process, client, options.duration / 6)
}

pub fn pulsar(options: &Options, data: &Path) -> Result<Server> {
    let (jars, [port, web, bookie]) = (options.home.join("pulsar"), free_ports()?);
    let settings = include_str!("../../pulsar/standalone.conf");
    let config = format!("{settings}brokerServicePort={port}\nwebServicePort={web}\n");
    let dir = directory(data, "pulsar", &config)?;
    fs::write(
        dir.join("java.args"),
        include_str!("../../pulsar/java.args"),
    )?;
    let java =
        env::var_os("JAVA_HOME").map_or("java".into(), |home| Path::new(&home).join("bin/java"));
    let found = version(&java)?;
    ensure!(
        found.split('.').next().and_then(|major| major.parse().ok()) >= Some(JAVA_MIN),
        "Pulsar needs Java {JAVA_MIN} or later, but {} is {found}; set JAVA_HOME",
        java.display()
    );
    let release = fs::read_dir(&jars)?.flatten().find_map(|jar| {
        let name = jar.file_name().into_string().ok()?;
        let release = name.strip_prefix("pulsar-broker-")?.strip_suffix(".jar")?;
        release
            .starts_with(char::is_numeric)
            .then(|| release.to_owned())
    });
    let label = format!(
        "Apache Pulsar {}",
        release.context("the broker's jar is missing")?
    );
    let args = [
        "@java.args",
        "-cp",
        &format!("{}/*", jars.display()),
        "org.apache.pulsar.PulsarStandaloneStarter",
        "--config=server.conf",
        "--no-functions-worker",
        "--no-stream-storage",
        &format!("--bookkeeper-port={bookie}"),
    ];
    let mut process = Process::spawn(&java, args, &dir)?;
    let client = process.when_ready(|| Pulsar::connect(port))?;
    // The JIT compiler needs far longer than the native servers.
    Server::new(label, process, client, options.duration * 4)
}

pub fn pelton(options: &Options, data: &Path) -> Result<Server> {
    let program = options
        .pelton
        .as_ref()
        .context("set PELTON to the server's binary")?;
    let program = fs::canonicalize(program).with_context(|| format!("{}", program.display()))?;
    let [port] = free_ports()?;
    let dir = data.join("pelton");
    fs::create_dir(&dir)?;
    let args = [
        "serve",
        &format!("--listen=127.0.0.1:{port}"),
        "--admin=127.0.0.1:0",
        "--shard-port-base=0",
        "--shards=1",
        "--durability=synced",
        "--keep-alive-s=3600",
    ];
    let mut process = Process::spawn(&program, args, &dir)?;
    let client = process.when_ready(|| Pulsar::connect(port))?;
    Server::new("Pelton".to_owned(), process, client, options.duration / 6)
}

/// Creates a server's directory with its `server.conf`.
fn directory(data: &Path, name: &str, config: &str) -> Result<PathBuf> {
    let dir = data.join(name);
    fs::create_dir(&dir)?;
    fs::write(dir.join("server.conf"), config)?;
    Ok(dir)
}

/// Returns the first number that `program --version` prints.
fn version(program: &Path) -> Result<String> {
    let output = Command::new(program).arg("--version").output();
    let output = output.with_context(|| format!("running {}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let mut words = text.split(|c: char| !c.is_ascii_digit() && c != '.');
    let found = words.find(|word| word.starts_with(char::is_numeric));
    Ok(found
        .with_context(|| format!("{} printed no version", program.display()))?
        .to_owned())
}
