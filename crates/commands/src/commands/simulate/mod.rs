//! `pelton simulate`: runs a load scenario under one or all balancing strategies.

mod input;
mod issue;
mod json;
mod picture;
mod table;

use pelton_balance::{
    Policy, Strategy,
    simulate::{Run, Scenario, run as run_scenario, scenarios},
};

use crate::{
    args::simulate::{ISSUE, Simulate},
    files::{check_output, write},
    outcome::{CliError, print},
};

/// A scenario and its result under each strategy.
struct Simulation {
    scenario: Scenario,
    runs: Vec<(String, Run)>,
    /// Shown before the runs, if requested.
    example: Option<issue::WorkedExample>,
}

pub(crate) fn run(simulate: &Simulate) -> Result<(), CliError> {
    let outputs = [&simulate.json, &simulate.svg].into_iter().flatten();
    for path in outputs {
        check_output(path, simulate.input.as_deref())?;
    }
    let simulation = run_strategies(simulate)?;
    print(&match (&simulation.example, simulate.compare) {
        (Some(example), _) => example.table(&simulation.runs),
        (None, true) => table::compare(&simulation.scenario, &simulation.runs),
        (None, false) => table::rounds(&simulation.scenario, &simulation.runs),
    })?;
    if let Some(path) = &simulate.json {
        write(path, &json::json(&simulation))?;
    }
    if let Some(path) = &simulate.svg {
        write(path, &picture::svg(&simulation))?;
    }
    Ok(())
}

fn run_strategies(simulate: &Simulate) -> Result<Simulation, CliError> {
    let name = simulate.scenario.as_deref().unwrap_or("S0");
    let scenario = match &simulate.input {
        Some(path) => input::read(path)?,
        None => scenario(name),
    };
    let step_by_step = name == ISSUE && simulate.strategy.is_none() && !simulate.compare;
    let names: Vec<&str> = match &simulate.strategy {
        _ if simulate.compare => Strategy::NAMES.to_vec(),
        _ if step_by_step => vec!["multi-hit", "pair-fill"],
        Some(wanted) => vec![wanted],
        None => vec!["pair-fill"],
    };
    let runs = names.into_iter().map(|name| {
        let strategy = Strategy::named(name).expect("the parser accepts only known strategies");
        let run = run_scenario(&scenario, &Policy::new(strategy), simulate.seed);
        (name.to_owned(), run)
    });
    Ok(Simulation {
        runs: runs.collect(),
        example: step_by_step.then(issue::WorkedExample::new),
        scenario,
    })
}

/// Looks up a built-in scenario. The worked example uses the cluster of S0f.
fn scenario(name: &str) -> Scenario {
    let library_name = if name == ISSUE { "S0f" } else { name };
    let found = scenarios().into_iter().find(|s| s.name == library_name);
    Scenario {
        name: name.into(),
        ..found.expect("the parser accepts only known scenarios")
    }
}
