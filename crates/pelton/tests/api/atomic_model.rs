//! The reference model of `atomic_random`: which outcomes a write may have, and what a restart may find.

use std::collections::{BTreeMap, BTreeSet};

use pelton::{Position, WriteError, WriteReceipt};

/// Whether an input is in the backlog, apart from the writes that are not checked yet.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Backlog {
    In,
    Either,
    Out,
}

#[derive(Debug)]
struct Input {
    /// It is known once the input has been delivered, and so is durable.
    position: Option<Position>,
    backlog: Backlog,
}

/// One delivery of an input.
#[derive(Debug)]
struct Claim {
    input: usize,
    round: u32,
    /// It has certainly been taken back or removed.
    is_stale: bool,
    /// It may have been.
    is_at_risk: bool,
    is_redelivered: bool,
}

#[derive(Debug)]
pub(crate) struct Write {
    pub(crate) writer: usize,
    pub(crate) claims: Vec<usize>,
    /// The destination of each send.
    pub(crate) sends: Vec<usize>,
    /// The id of the first send.
    pub(crate) id: Option<u64>,
    pub(crate) receipt: WriteReceipt,
}

/// The destination and the position of each stored send, by its write and its index there.
pub(crate) type Outputs = BTreeMap<(usize, usize), (usize, Position)>;

/// Inputs, claims and writes are numbered from 0, across restarts.
#[derive(Default)]
pub(crate) struct Model {
    inputs: Vec<Input>,
    claims: Vec<Claim>,
    writes: Vec<Write>,
    /// Writes that had a stale input at their commit.
    doomed: BTreeSet<usize>,
    /// Writes that have no outcome yet.
    unfinished: Vec<usize>,
    /// Writers that have a cause to be refused.
    refusable: BTreeSet<usize>,
    /// A seek, a new subscription or a restart begins a round, which can deliver an input anew.
    round: u32,
    /// The number of writes at the last restart, and their outputs.
    checked: (usize, Outputs),
    originals: BTreeMap<(usize, u64), Position>,
}

impl Model {
    pub(crate) fn add_input(&mut self) -> usize {
        self.inputs.push(Input {
            position: None,
            backlog: Backlog::In,
        });
        self.inputs.len() - 1
    }

    pub(crate) fn positions(&self) -> Vec<(usize, Position)> {
        (self.inputs.iter().enumerate())
            .filter_map(|(number, it)| Some((number, it.position?)))
            .collect()
    }

    /// Returns the new claim.
    pub(crate) fn on_delivery(
        &mut self,
        input: usize,
        position: Position,
        is_at_risk: bool,
    ) -> usize {
        assert_ne!(
            self.inputs[input].backlog,
            Backlog::Out,
            "input {input} has returned"
        );
        self.inputs[input].position = Some(position);
        let round = self.round;
        for earlier in self
            .claims
            .iter_mut()
            .filter(|it| (it.input, it.round) == (input, round))
        {
            (earlier.is_stale, earlier.is_redelivered) = (true, true);
        }
        self.claims.push(Claim {
            input,
            round,
            is_stale: false,
            is_at_risk,
            is_redelivered: false,
        });
        self.claims.len() - 1
    }

    pub(crate) fn take_back(&mut self, claims: &[usize]) {
        claims
            .iter()
            .for_each(|&it| self.claims[it].is_stale = true);
    }

    /// Something other than a write may have removed the input of a claim. A crash can undo that.
    pub(crate) fn may_remove(&mut self, claim: usize) {
        if self.claims[claim].round == self.round {
            self.inputs[self.claims[claim].input].backlog = Backlog::Either;
        }
    }

    pub(crate) fn may_remove_all(&mut self) {
        for input in self
            .inputs
            .iter_mut()
            .filter(|it| it.backlog == Backlog::In)
        {
            input.backlog = Backlog::Either;
        }
    }

    /// Records a durable removal.
    pub(crate) fn remove(&mut self, input: usize) {
        self.inputs[input].backlog = Backlog::Out;
        self.claims
            .iter_mut()
            .for_each(|it| it.is_stale |= it.input == input);
    }

    pub(crate) fn may_refuse(&mut self, writer: usize) {
        self.refusable.insert(writer);
    }

    pub(crate) fn seek(&mut self, first: usize) {
        self.begin_round(|input| input >= first);
    }

    fn begin_round(&mut self, is_in_backlog: impl Fn(usize) -> bool) {
        self.round += 1;
        self.claims.iter_mut().for_each(|it| it.is_stale = true);
        for (number, input) in self.inputs.iter_mut().enumerate() {
            input.backlog = if is_in_backlog(number) {
                Backlog::In
            } else {
                Backlog::Out
            };
        }
    }

    pub(crate) fn next_write(&self) -> usize {
        self.writes.len()
    }

    pub(crate) fn on_commit(&mut self, write: Write) {
        if write.claims.iter().any(|&it| self.claims[it].is_stale) {
            self.doomed.insert(self.writes.len());
        }
        self.unfinished.push(self.writes.len());
        self.writes.push(write);
    }

    /// Checks that each new failure has a cause. Returns whether all writes have finished.
    pub(crate) fn check_outcomes(&mut self, has_stopped: bool) -> bool {
        let may_conflict = |&claim: &usize| {
            let claim = &self.claims[claim];
            claim.is_stale || claim.is_at_risk || self.inputs[claim.input].backlog != Backlog::In
        };
        self.unfinished.retain(|&number| {
            let write = &self.writes[number];
            let has_cause = match write.receipt.try_get() {
                None => return true,
                Some(Ok(_)) => true,
                Some(Err(WriteError::Conflict)) => write.claims.iter().any(may_conflict),
                Some(Err(WriteError::Refused { .. })) => {
                    has_stopped || self.refusable.contains(&write.writer)
                }
                Some(Err(_)) => has_stopped,
            };
            assert!(
                has_cause,
                "write {number} has failed without a cause: {write:?}"
            );
            false
        });
        self.unfinished.is_empty()
    }

    /// Compares what a restart has found, and continues from that.
    pub(crate) fn check_restart(&mut self, backlog: &BTreeSet<usize>, outputs: Outputs) {
        let first = self.checked.0;
        assert!(
            outputs.range(..(first, 0)).eq(&self.checked.1),
            "earlier outputs have changed"
        );
        self.check_order(&outputs);
        for number in first..self.writes.len() {
            self.check_id(number, &outputs);
        }
        for number in first..self.writes.len() {
            if self.is_stored(number, backlog, &outputs) {
                self.consume_inputs(number);
            }
        }
        for (number, input) in self.inputs.iter().enumerate() {
            match (input.backlog, backlog.contains(&number)) {
                (Backlog::In, false) => assert_eq!(input.position, None, "input {number} is lost"),
                (Backlog::Out, true) => panic!("input {number} is in the backlog again"),
                _ => {}
            }
        }
        self.checked = (self.writes.len(), outputs);
        self.begin_round(|input| backlog.contains(&input));
    }

    fn check_order(&self, outputs: &Outputs) {
        let (mut last, mut stopped) = (BTreeMap::new(), BTreeSet::new());
        for (&(number, _), &(topic, at)) in outputs {
            let previous = last.insert((self.writes[number].writer, topic), at);
            assert!(previous < Some(at), "write {number} is out of order");
        }
        for write in &self.writes {
            match write.receipt.try_get().unwrap() {
                Ok(_) => assert!(
                    !stopped.contains(&write.writer),
                    "its writer had stopped: {write:?}"
                ),
                Err(WriteError::Conflict) => {}
                Err(_) => stopped.extend([write.writer]),
            }
        }
    }

    fn check_id(&mut self, number: usize, outputs: &Outputs) {
        if let (Some(id), Some(&(topic, at))) = (self.writes[number].id, outputs.get(&(number, 0)))
        {
            assert_eq!(
                self.originals.insert((topic, id), at),
                None,
                "id {id} is stored twice"
            );
        }
    }

    /// Checks the outputs of a write against its receipt. Returns whether its acks must be stored.
    fn is_stored(&self, number: usize, backlog: &BTreeSet<usize>, outputs: &Outputs) -> bool {
        let write = &self.writes[number];
        let (topics, positions): (Vec<_>, Vec<_>) = outputs
            .range((number, 0)..(number + 1, 0))
            .map(|it| *it.1)
            .unzip();
        assert!(
            topics.is_empty() || topics == write.sends,
            "write {number} is split: {write:?}"
        );
        let original = write
            .id
            .and_then(|id| self.originals.get(&(write.sends[0], id)));
        match write.receipt.try_get().unwrap() {
            Ok(stored) if stored.is_duplicate => {
                assert_eq!((stored.positions.first(), topics.len()), (original, 0))
            }
            Ok(stored) => assert_eq!(stored.positions, positions, "write {number}"),
            Err(WriteError::Unknown { .. }) if !topics.is_empty() => {}
            // Such a write stores no output, so only a missing input shows it.
            Err(WriteError::Unknown { .. }) if write.sends.is_empty() || original.is_some() => {
                return write.claims.iter().map(|&it| &self.claims[it]).any(|it| {
                    let is_latest = it.round == self.round && !it.is_redelivered;
                    is_latest
                        && self.inputs[it.input].backlog == Backlog::In
                        && !backlog.contains(&it.input)
                });
            }
            Err(error) => {
                assert!(
                    topics.is_empty(),
                    "write {number} is stored despite {error:?}"
                );
                return false;
            }
        }
        true
    }

    /// Only the last delivery of an input may be in a stored write. So no input is in two.
    fn consume_inputs(&mut self, number: usize) {
        assert!(
            !self.doomed.contains(&number),
            "write {number} is stored with a stale input"
        );
        for claim in self.writes[number]
            .claims
            .iter()
            .map(|&it| &self.claims[it])
        {
            assert!(
                !claim.is_redelivered,
                "an input of write {number} was delivered again: {claim:?}"
            );
            if claim.round == self.round {
                self.inputs[claim.input].backlog = Backlog::Out;
            }
        }
    }
}
