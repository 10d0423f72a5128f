//! Requests for `$CONTROL/ban/v1`.

use super::listing::Listing;
use crate::bans::{Ban, BanKind};

pub(crate) const HANDLER: &str = "ban";
pub(crate) const TOPIC: &str = "$CONTROL/ban/v1";

primer::frontend::command::commands! {
    handler HANDLER;
    Reads "listBans": ListActiveBans => Listing<Ban>;
    Changes "createBan": CreateBan => Ban;
    Changes "deleteBan": DeleteBan => Ban;
}

primer::frontend::command::requests! {
    /// Lists the bans that have not expired.
    ListActiveBans { skip: Option<u64>, limit: Option<usize> }
    /// Bans `who` on all nodes and disconnects the matching clients. The ban is permanent unless `until_unix_ms` is
    /// set. Fails if `who` is already banned, unless `replace` is set.
    CreateBan {
        r#as: BanKind,
        who: String,
        by: Option<String>,
        reason: Option<String>,
        until_unix_ms: Option<u64>,
        replace: Option<bool>
    }
    /// Lifts a ban and returns it.
    DeleteBan { r#as: BanKind, who: String }
}
