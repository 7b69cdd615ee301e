//! The scenes that `pelton bench flow` does not show. The README in this folder lists their figures.

mod bottleneck;
mod collector;
mod keys;
mod leases;
mod limits;
mod permits;
mod pools;
mod refunds;
mod sustained;
mod wake;

use super::Figure;
use super::table::row;
use crate::error::LoadError;

const DOCS: &str = include_str!("README.md");

/// A scene with a simulated clock gives the same figures on every run and machine.
fn check(scene: &str, figures: Result<Vec<Figure>, LoadError>) {
    let figures = figures.unwrap();
    assert!(!figures.is_empty());
    assert!(figures.iter().all(Figure::holds), "{figures:#?}");
    for (index, figure) in figures.iter().enumerate() {
        let cells = row(if index == 0 { scene } else { "" }, figure);
        let line = format!("| {} |", cells.join(" | "));
        assert!(DOCS.contains(&line), "the README does not have {line}");
    }
}

#[test]
fn debt() {
    let dir = tempfile::tempdir().unwrap();
    check("debt", permits::debt(dir.path().into()));
}

#[test]
fn mixed() {
    let dir = tempfile::tempdir().unwrap();
    check("mixed", permits::mixed(dir.path().into()));
}

#[test]
fn instants() {
    check("instants", limits::instants());
}

#[test]
fn idle() {
    check("idle", limits::idle());
}

#[test]
fn wake() {
    check("wake", wake::wake());
}

#[test]
fn bottleneck() {
    check("bottleneck", bottleneck::bottlenecks());
}

#[test]
fn leased_rates() {
    check("leased-rates", leases::rates());
}

#[test]
fn leased_permits() {
    check("leased-permits", leases::permits());
}

#[test]
fn pool_permits() {
    check("pool-permits", pools::permits());
}

#[test]
fn pool_rates() {
    check("pool-rates", pools::rates());
}

#[test]
fn pool_backlog() {
    check("pool-backlog", pools::backlogs());
}

#[test]
fn pool_refunds() {
    check("pool-refunds", refunds::starts());
}

#[test]
fn key_turns() {
    check("key-turns", keys::turns());
}

#[test]
fn key_rates() {
    check("key-rates", keys::rates());
}

#[test]
fn rates() {
    check("rates", sustained::bytes());
}

#[test]
fn scopes() {
    check("scopes", sustained::scopes());
}
