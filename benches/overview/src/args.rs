//! The command line. It is parsed by hand, because a parser's crate would lengthen the first build.

use std::ffi::OsString;

use pelton_overview::Plan;

pub(crate) const USAGE: &str = "\
Shows Pelton's dispatch at work, and compares topics with crossbeam channels.

Usage: pelton-overview [SCENE... [OPTIONS]]

Without arguments, it prints an overview after 30 s. A SCENE is a name such as
parked or plain.wake, the beginning of a name, or all. Scenes need a build with
--features all-scenes.

  --list         Lists the scenes
  --rounds N     Paired rounds of each scene (default: 5)
  --scale F      A factor for the number of messages in a round (default: 1)
  --pelton-only  Leaves out the peers, for profiling
  --dir DIR      A directory on the disk to measure (default: the current one)

For other benchmarks, run: cargo run --release -- bench --help";

pub(crate) enum Command {
    Overview,
    Help,
    List,
    Scenes(Vec<String>, Plan),
}

pub(crate) fn parse(mut args: impl ExactSizeIterator<Item = OsString>) -> Result<Command, String> {
    if args.len() == 0 {
        return Ok(Command::Overview);
    }
    let mut names = Vec::new();
    let mut plan = Plan::default();
    while let Some(arg) = args.next() {
        match &*arg.to_string_lossy() {
            "-h" | "--help" => return Ok(Command::Help),
            "--list" => return Ok(Command::List),
            "--pelton-only" => plan.pelton_only = true,
            "--dir" => plan.dir = Some(args.next().ok_or("--dir needs a directory")?.into()),
            "--rounds" => {
                let rounds = number(args.next()).filter(|&it| it > 0);
                plan.rounds = rounds.ok_or("--rounds needs a whole number of at least 1")?;
            }
            "--scale" => {
                let scale = number(args.next()).filter(|it| (0.001..=100.0).contains(it));
                plan.scale = scale.ok_or("--scale needs a number from 0.001 to 100")?;
            }
            flag if flag.starts_with('-') => return Err(format!("unknown option {flag:?}")),
            name => names.push(name.to_owned()),
        }
    }
    if names.is_empty() {
        return Err("the overview takes no options; name a scene, or all".to_owned());
    }
    Ok(Command::Scenes(names, plan))
}

fn number<T: std::str::FromStr>(arg: Option<OsString>) -> Option<T> {
    arg?.to_str()?.parse().ok()
}
