//! Fuzzes both directions of the control socket.
//!
//! The first byte selects a valid request or response for the rest to mutate, or takes the rest as it is.
//! The second is the size of the pieces in which it arrives.
//!
//! Checked properties:
//!
//! - Parsing does not panic, and every complete line gets a verdict.
//! - The verdict does not depend on the pieces.
//! - A refusal is short.
//! - Requests and responses survive a round trip, and a truncated response is an error.
#![cfg_attr(fuzzing, no_main)]

mod entry;
#[cfg(all(test, not(fuzzing)))]
#[expect(dead_code, reason = "this target has no regression inputs")]
mod inputs;

use pelton_control::letters::{Fate, Letters, Settlement};
use pelton_control::protocol::{Request, RequestParser, encode_response, read_response};
use pelton_control::report::letters::Task;
use pelton_control::report::peek::Query;

fn valid(kind: u8) -> Option<Vec<u8>> {
    let (topic, name) = ("jobs".to_owned(), "w\u{f6}rkers\n".to_owned());
    let request = match kind % 12 {
        0 => Request::Overview {
            search: name,
            limit: 500,
        },
        1 => Request::Explain {
            topic: Some(topic),
            subscription: None,
        },
        2 => Request::Topics { namespace: name },
        3 => Request::Members { topic },
        4 => Request::Stats { topic },
        5 => Request::Peek {
            topic,
            subscription: Some(name),
            query: Query {
                count: u32::MAX,
                ..Query::default()
            },
        },
        6 => Request::Trace {
            topic: Some(topic),
            subscription: Some(name),
        },
        7 => Request::Backup { path: name },
        8 => Request::DeadLetters {
            topic,
            subscription: name,
            task: Task::Settle(Settlement::new(
                Fate::Return,
                Letters::At(&[Default::default()]),
            )),
        },
        9 => return Some(encode_response(&Ok(name))),
        10 => return Some(encode_response(&Err(name))),
        _ => return None,
    };
    Some(request.encode())
}

fn mutate(mut bytes: Vec<u8>, edits: &[u8]) -> Vec<u8> {
    for &[how, at, byte] in edits.as_chunks().0 {
        let at = usize::from(at) % (bytes.len() + 1);
        match how % 4 {
            0 if at < bytes.len() => bytes[at] = byte,
            1 if at < bytes.len() => _ = bytes.remove(at),
            2 => drop(bytes.splice(at..at, vec![byte; how.into()])),
            _ => bytes.insert(at, byte),
        }
    }
    bytes
}

fn check(data: &[u8]) {
    let [kind, piece, rest @ ..] = data else {
        return;
    };
    let bytes = valid(*kind).map_or_else(|| rest.to_vec(), |it| mutate(it, rest));
    let parse = |bytes: &[u8]| RequestParser::default().push(bytes);
    let (verdict, mut parser) = (parse(&bytes), RequestParser::default());
    let mut pieces = bytes.chunks(usize::from(piece % 32) + 1);
    assert_eq!(pieces.find_map(|it| parser.push(it)), verdict);
    match &verdict {
        None => assert!(!bytes.contains(&b'\n')),
        Some(Err(why)) => assert!((1..1_000).contains(&why.len())),
        Some(Ok(request)) => assert_eq!(parse(&request.encode()), verdict),
    }
    if let Ok(response) = read_response(&bytes[..]) {
        let encoded = encode_response(&response);
        assert_eq!(read_response(&encoded[..]).ok(), Some(response));
        assert!(read_response(&encoded[..usize::from(*piece) % encoded.len()]).is_err());
    }
}

#[cfg(not(any(fuzzing, test)))]
use entry::main;

#[cfg(all(test, not(fuzzing)))]
mod tests {
    #[test]
    fn generated_inputs_are_parsed_or_refused() {
        crate::inputs::each(30_000, 16, super::check);
    }
}
