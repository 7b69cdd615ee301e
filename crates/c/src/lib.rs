//! The C API of Pelton. `header.sh` generates `include/pelton.h` from these sources, so the comments
//! of exported items are written for C programmers. docs/embedding/C.md is the guide.
//!
//! # Safety
//!
//! Only foreign code calls this crate. A signature states in Rust's types what the header asks of it:
//!
//! | Parameter | The caller passes null, or |
//! |---|---|
//! | `Option<&T>` | a live value |
//! | `Option<&mut T>` | a live value that nothing else uses during the call |
//! | `Option<&mut MaybeUninit<T>>` | room for a result |
//! | `Option<Box<T>>` | a handle from this library, which it never uses again |
//! | `Text`, `Pairs` | a terminated string or list, which does not change during the call |
//!
//! A function is `unsafe` if it takes a raw pointer, whose requirements its type cannot state.
//!
//! # Compatibility
//!
//! Exported functions, constants and layouts never change. A struct that starts with its size may get
//! more fields at its end, without padding, for which zero means "not set".
#![expect(unsafe_code, reason = "this crate is the boundary to C")]
#![expect(non_camel_case_types, reason = "exported types have their C names")]
#![expect(
    unreachable_pub,
    unnameable_types,
    reason = "cbindgen reads `pub` items, and no Rust crate can import them"
)]

mod arguments;
mod attributes;
mod claim;
mod classify;
mod consumer;
mod engine;
mod error;
mod letters;
mod log;
mod message;
mod message_info;
mod misuse;
mod monitor;
mod notifier;
mod options;
mod partitioned;
mod policy;
mod pool;
mod position;
mod producer;
mod receipt;
mod request;
mod send;
mod sender;
mod server;
mod slot;
mod status;
mod steering;
mod stop;
mod strings;
mod topic;
mod values;
