//! Queries to local or remote replicas, and their answers.

use std::sync::Arc;

use primer_mesh::log::{query::LogFrame, wire::Message as _};

use super::{host::LogHost, logs::Input};

pub(super) const CALL: &str = "$cluster/logs/query";

/// Registers the handlers for log frames and queries from other nodes.
pub(crate) fn serve(host: &Arc<LogHost>) {
    let logs = Arc::clone(host.logs());
    host.services.channels.serve(move |frame, responder| {
        if let Some(frame) = logs.receive(frame) {
            logs.send_input(Input::Frame(frame.into()));
        }
        responder.confirm();
    });
    let logs = Arc::clone(host.logs());
    host.services.channels.serve_bytes(CALL, move |body| {
        let frame = logs.receive(LogFrame::decode(body).ok()?)?;
        Some(Arc::clone(&logs).reply_to(frame))
    });
}
