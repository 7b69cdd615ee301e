//! Runs a round of Aeron or Chronicle Queue in a new JVM. The client is in `jvm/`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use pelton_overview::{CPU, Reading, Round};

use crate::tail_latency::Load;

/// Returns the round, and a note on what the JVM did meanwhile.
///
/// `build` is the output of `jvm/build.sh`. The peer's files go to `dir`, and Aeron's buffers to `shm`.
pub fn round(
    build: &Path,
    shm: &Path,
    peer: &str,
    dir: &Path,
    load: &Load,
) -> Result<(Round, String)> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname")?;
    fs::write(dir.join("hosts"), format!("127.0.0.1 localhost {host}"))?;
    let output = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "java"])
        .arg(format!("@{}", build.join("java.args").display()))
        .arg("-cp")
        .arg(env::join_paths(
            ["classes", "jars/*"].map(|it| build.join(it)),
        )?)
        .args(["Main", peer])
        .arg(shm)
        .args([load.warm_up(), load.paced, load.stream].map(|it| it.as_nanos().to_string()))
        .current_dir(dir)
        .stderr(Stdio::inherit())
        .output()
        .context("running setpriv, which is part of util-linux")?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "java ended with {} {text}",
        output.status
    );
    let words = text.lines().last().unwrap_or_default().split(' ');
    let numbers: Result<Vec<u64>, _> = words.map(str::parse).collect();
    let Ok(
        &[
            p50,
            p99,
            p999,
            p9999,
            max,
            per_s,
            collections,
            compile_ms,
            cpu_ns,
            stream_cpu_ns,
        ],
    ) = numbers.as_deref()
    else {
        bail!("expected ten numbers from java, but got {text:?}");
    };
    let cpu = |ns| Reading::time(CPU, ns as f64);
    let round = Round::new([cpu(cpu_ns)])
        .with_percentiles([p50, p99, p999, p9999, max])
        .with_stream(Round::new([
            Reading::rate(per_s as f64),
            cpu(stream_cpu_ns),
        ]));
    Ok((round, format!("{collections} GC, {compile_ms} ms of JIT")))
}
