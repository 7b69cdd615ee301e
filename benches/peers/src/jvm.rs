//! Runs a round of Aeron or Chronicle Queue in a new JVM. The client is in `jvm/`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use pelton_load::channel::tail::{Figures, Plan};

/// `build` is the output of `jvm/build.sh`. The peer's files go to `dir`, and Aeron's buffers to `shm`.
pub fn round(build: &Path, shm: &Path, peer: &str, dir: &Path, plan: &Plan) -> Result<Figures> {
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
        .args([plan.warm_up(), plan.paced, plan.stream].map(|it| it.as_nanos().to_string()))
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
    let Ok(&[p50, p99, p999, p9999, max, per_s, collections, compile_ms]) = numbers.as_deref()
    else {
        bail!("expected eight numbers from java, but got {text:?}");
    };
    Ok(Figures {
        latency_ns: [p50, p99, p999, p9999, max],
        per_s: Some(per_s as f64),
        note: format!("{collections} GC, {compile_ms} ms of JIT"),
    })
}
