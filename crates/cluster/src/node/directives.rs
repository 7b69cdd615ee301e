//! Checks and stores an operator's directives. The coordinator carries them out.

use std::time::Duration;

use pelton_shard::cluster::{Directive, DirectiveError};
use tokio::time;

use crate::error::Error;
use crate::membership::session::Session;
use crate::membership::view::{DIRECTIVES_KEY, Directives, View, to_json};

/// Below the 30 s after which clients give up.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns whether the shards have arrived in time.
pub(crate) async fn give(session: &Session, directive: &Directive) -> Result<bool, DirectiveError> {
    let unavailable = |error: Error| DirectiveError::Unavailable(error.to_string());
    session.leases.refresh().await.map_err(unavailable)?;
    let (mut view, shards) = (session.view.clone(), session.shards);
    let moving = Vec::from_iter((0..shards).filter(|shard| match directive {
        Directive::Pin(pinned, _) => shard == pinned,
        Directive::Drain(name) => is_on(&view.borrow(), *shard, name),
        Directive::Resume(name) => {
            let view = view.borrow();
            view.pin(*shard) == Some(name.as_str())
                && view.candidates().any(|id| view.name(id) == name)
        }
        Directive::Unpin(_) => false,
    }));
    loop {
        let (all, revision) = amend(&view.borrow(), shards, directive)?;
        let stored = session
            .leases
            .update(DIRECTIVES_KEY, to_json(&all), revision);
        if stored.await.map_err(unavailable)?.is_some() {
            break;
        }
    }
    let has_arrived = |view: &View| {
        let is_placed = match directive {
            Directive::Pin(shard, name) => is_on(view, *shard, name),
            Directive::Drain(name) => !(0..shards).any(|shard| is_on(view, shard, name)),
            Directive::Resume(name) => moving.iter().all(|it| is_on(view, *it, name)),
            Directive::Unpin(_) => true,
        };
        is_placed && moving.iter().all(|it| view.ownership(*it).0.is_stable())
    };
    let arrived = time::timeout(MOVE_TIMEOUT, view.wait_for(has_arrived)).await;
    Ok(matches!(arrived, Ok(Ok(_))))
}

/// Returns whether a node of this name has a shard, or is about to get it.
fn is_on(view: &View, shard: u32, name: &str) -> bool {
    let ownership = view.ownership(shard).0;
    let mut nodes = ownership.owner.iter().chain(&ownership.successor);
    nodes.any(|id| view.name(id) == name)
}

/// Returns the new record, and the revision that it replaces.
pub(crate) fn amend(
    view: &View,
    shards: u32,
    directive: &Directive,
) -> Result<(Directives, u64), DirectiveError> {
    let (mut all, revision) = view.directives().clone();
    match directive {
        Directive::Pin(shard, _) | Directive::Unpin(shard) if *shard >= shards => {
            return Err(DirectiveError::Unknown(format!(
                "there is no logical shard {shard}; the last is {}",
                shards - 1
            )));
        }
        Directive::Pin(shard, name) => {
            check_known(view, name)?;
            check_pin(view, shards, *shard, name).map_err(DirectiveError::Refused)?;
            all.pins.insert(*shard, name.clone());
        }
        Directive::Unpin(shard) => drop(all.pins.remove(shard)),
        Directive::Drain(name) => {
            if all.drained.insert(name.clone()) {
                check_known(view, name)?;
                check_drain(view, shards, name).map_err(DirectiveError::Refused)?;
            }
        }
        Directive::Resume(name) => {
            if !all.drained.remove(name) {
                check_known(view, name)?;
            }
        }
    }
    Ok((all, revision))
}

fn check_known(view: &View, name: &str) -> Result<(), DirectiveError> {
    match view.nodes().iter().any(|it| it.name == name) {
        true => Ok(()),
        false => Err(DirectiveError::Unknown(format!(
            "there is no node {name:?}; see `pelton cluster status`"
        ))),
    }
}

fn check_pin(view: &View, shards: u32, shard: u32, name: &str) -> Result<(), String> {
    let is_taken = |it: &u32| is_on(view, *it, name) || view.pin(*it) == Some(name);
    let others = (0..shards)
        .filter(|it| *it != shard)
        .filter(is_taken)
        .count();
    let problem = match Vec::from_iter(view.candidates().filter(|id| view.name(id) == name))[..] {
        [] => "is dead or stopping",
        [_, _, ..] => "is not the only one of that name; set --node-name",
        [id] if view.is_drained(id) => "is drained; resume it first",
        [id] if view.is_failing(id) => {
            "is failing, or a shard has recently failed on it; see `pelton cluster status`"
        }
        [id] if others >= view.capacity(id) as usize => "has no room for another logical shard",
        [_] => return Ok(()),
    };
    Err(format!("node {name:?} {problem}"))
}

fn check_drain(view: &View, shards: u32, name: &str) -> Result<(), String> {
    let others = view.candidates();
    let others = others.filter(|id| view.name(id) != name && view.is_preferred(id));
    match others.map(|id| view.capacity(id)).sum::<u32>() {
        room if room < shards => Err(format!(
            "without node {name:?} there is room for {room} of the {shards} logical shards; add or resume a node first"
        )),
        _ => Ok(()),
    }
}
