//! Turns failures and panics into a status and an error.

use std::any::Any;
use std::ffi::{CString, c_char};
use std::fmt::Display;
use std::mem::MaybeUninit;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::status::pelton_status::{self, *};

/// The cause of a failure. Free it with `pelton_error_free`.
#[derive(Debug)]
pub struct pelton_error {
    status: pelton_status,
    text: CString,
}

/// Where the caller wants its error, if it wants one.
pub(crate) type ErrorOut<'a> = Option<&'a mut MaybeUninit<Box<pelton_error>>>;

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

/// Why a call does not return `PELTON_OK`. It is one word, so that it stays in a register.
#[derive(Debug)]
pub(crate) struct Failure(Option<Box<pelton_error>>);

impl Failure {
    pub(crate) const fn again() -> Failure {
        Failure(None)
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn new(status: pelton_status, text: impl Display) -> Failure {
        let text = c_string(text);
        Failure(Some(Box::new(pelton_error { status, text })))
    }

    pub(crate) fn invalid(text: impl Display) -> Failure {
        Failure::new(PELTON_INVALID, text)
    }

    #[cold]
    fn of_panic(panic: Box<dyn Any + Send>) -> Failure {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("unknown cause");
        Failure::new(PELTON_INTERNAL, format_args!("Pelton panicked: {text}"))
    }

    #[cold]
    #[inline(never)]
    fn report(self, out: ErrorOut) -> pelton_status {
        let Some(error) = self.0 else {
            return PELTON_AGAIN;
        };
        let status = error.status;
        if let Some(out) = out {
            out.write(error);
        }
        status
    }
}

/// Runs the body of an exported function. Every function that can panic must use it.
#[inline(always)]
pub(crate) fn call(mut error: ErrorOut, body: impl FnOnce() -> Outcome) -> pelton_status {
    let reported = AssertUnwindSafe(
        #[inline(always)]
        || match body() {
            Ok(()) => PELTON_OK,
            Err(failure) => failure.report(error.as_deref_mut()),
        },
    );
    catch_unwind(reported).unwrap_or_else(|panic| Failure::of_panic(panic).report(error))
}

/// Drops `value` without letting a panic escape.
pub(crate) fn release<T>(value: T) -> pelton_status {
    call(None, || {
        drop(value);
        Ok(())
    })
}

/// A text can quote a name from a Pulsar client, so a null character is escaped.
pub(crate) fn c_string(text: impl Display) -> CString {
    CString::new(text.to_string().replace('\0', "\\0")).unwrap_or_default()
}

/// Returns the text of an error, which is valid until that is freed. The result is never null.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_error_text(error: Option<&pelton_error>) -> *const c_char {
    error.map_or(c"no error was recorded".as_ptr(), |it| it.text.as_ptr())
}

/// Frees an error.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_error_free(error: Option<Box<pelton_error>>) {
    release(error);
}
