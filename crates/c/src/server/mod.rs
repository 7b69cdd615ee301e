//! The embedded server. Its functions are exported by every build, so that all have the same ABI.

#[cfg(not(feature = "server"))]
mod disabled;
#[cfg(feature = "server")]
mod enabled;

use std::mem::MaybeUninit;

#[cfg(not(feature = "server"))]
use self::disabled::Running;
#[cfg(feature = "server")]
use self::enabled::Running;
use crate::arguments::{Pairs, Text, required};
use crate::engine::pelton_engine;
use crate::error::{ErrorOut, call, release};
use crate::status::pelton_status;
use crate::strings::{StringOut, give};

/// Serves an engine to Pulsar clients and over HTTP. Threads can share it.
#[derive(Debug)]
pub struct pelton_server(Running);

/// Starts a server on the addresses of the options `pulsar` and `admin`. Returns `PELTON_UNSUPPORTED`
/// unless the library was built with `-DPELTON_SERVER=ON`.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_server_start(
    engine: Option<&pelton_engine>,
    options: Pairs,
    server: Option<&mut MaybeUninit<Box<pelton_server>>>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let (engine, out) = (required(engine, "engine")?, required(server, "server")?);
        let started = Running::start(&engine.0, options).map(pelton_server);
        out.write(started.map(Box::new)?);
        Ok(())
    })
}

/// Returns the URL of the listener "pulsar" or "pulsar_tls", or the host and port of "admin". Returns
/// `PELTON_NOT_FOUND` if the server was started without it.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_server_address(
    server: Option<&pelton_server>,
    listener: Text,
    address: StringOut,
    error: ErrorOut,
) -> pelton_status {
    call(error, || {
        let server = &required(server, "server")?.0;
        give(
            address,
            "address",
            server.address(listener.utf8("listener")?)?,
        )
    })
}

/// Reads the certificate, keys and passwords again.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_server_reload(
    server: Option<&pelton_server>,
    error: ErrorOut,
) -> pelton_status {
    call(error, || required(server, "server")?.0.reload())
}

/// Stops the server and frees the handle. Connections get 5 seconds to finish. The engine keeps running.
#[unsafe(no_mangle)]
pub extern "C" fn pelton_server_close(server: Option<Box<pelton_server>>) {
    release(server);
}
