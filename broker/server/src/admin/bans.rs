//! Handlers for the ban commands.

use std::sync::Arc;

use primer::frontend::command::{CommandContext, CommandError, CommandRouter, stored};

use super::{
    console::Console,
    listing::{RowCollector, RowRange},
};
use crate::{
    accounts::ban_enforcement,
    bans::{self, Ban},
    commands::{
        ban::{CreateBan, DeleteBan, HANDLER, ListActiveBans},
        listing::Listing,
    },
    limits::listed_name,
};

/// Registers the commands for as long as `console` is alive.
pub(crate) fn serve(console: &Arc<Console>) {
    let weak = Arc::downgrade(console);
    let router = CommandRouter::new(move || weak.upgrade()).on_with_context(list).on(create).on(delete);
    console.node().backend().set_commands(HANDLER, Arc::new(router));
}

async fn list(
    console: Arc<Console>,
    request: ListActiveBans,
    context: CommandContext,
) -> Result<Listing<Ban>, CommandError> {
    let mut rows = RowCollector::new(RowRange::new(request.skip, request.limit)?);
    let scan = move |console: &Console| {
        for ban in bans::all(console.node()) {
            rows.offer(|| ban);
        }
        rows.finish(context.response_bytes_max)
    };
    console.scan(scan).await.map_err(|_| CommandError::stopping())
}

async fn create(console: Arc<Console>, request: CreateBan) -> Result<Ban, CommandError> {
    let ban = ban_enforcement::create(console.hub(), request)?;
    stored(console.node()).await?;
    Ok(ban)
}

async fn delete(console: Arc<Console>, DeleteBan { r#as, who }: DeleteBan) -> Result<Ban, CommandError> {
    let ban = ban_enforcement::delete(console.hub(), r#as, &who)?
        .ok_or_else(|| CommandError::not_found(format!("ban for {:?} not found", listed_name(&who))))?;
    stored(console.node()).await?;
    Ok(ban)
}
