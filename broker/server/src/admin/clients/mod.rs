//! Handlers for the client and subscription commands. `lists` builds the cluster-wide lists, and `owner` runs commands
//! about one client on the node that serves it.

mod lists;
mod owner;

use std::{collections::BTreeSet, sync::Arc};

use futures_util::future::join_all;
use primer::frontend::{
    cluster::{Call, Replies},
    command::{CommandContext, CommandError, CommandRouter, Empty},
};
use serde::{Deserialize, Serialize};

use self::owner::{SessionCall, SessionOperation, run_on_owner};
use super::{
    console::Console,
    listing::{self, ListRange, RowRange, count_fitting},
};
use crate::{
    commands::{
        client::{
            AddSubscription, ClientDetails, ClientMessages, DisconnectClient, DisconnectClients, DisconnectedClients,
            GetClient, HANDLER, ListClientMessages, ListClientSubscriptions, ListClients, ListSubscribedTopics,
            ListSubscriptions, RemoveSubscription, SubscribedTopic, SubscriptionDetails,
        },
        listing::Listing,
    },
    limits::LIST_ROWS_MAX,
};

/// Registers the commands for as long as `console` is alive.
pub(crate) fn serve(console: &Arc<Console>) {
    let backend = console.node().backend();
    let channels = backend.channels();
    channels.serve_call::<SessionCall>(console);
    channels.serve_call::<CloseConnections>(console);
    channels.serve_call::<ListRange<ListClients>>(console);
    channels.serve_call::<ListRange<ListSubscriptions>>(console);
    channels.serve_call::<ListRange<ListSubscribedTopics>>(console);
    let weak = Arc::downgrade(console);
    let router = CommandRouter::new(move || weak.upgrade())
        .on_with_context(list_clients)
        .on(get_client)
        .on_with_context(list_client_messages)
        .on(disconnect_client)
        .on(disconnect_clients)
        .on_with_context(list_subscriptions)
        .on_with_context(list_client_subscriptions)
        .on_with_context(list_topics)
        .on(subscribe)
        .on(unsubscribe);
    backend.set_commands(HANDLER, Arc::new(router));
}

async fn list_clients(
    console: Arc<Console>,
    request: ListClients,
    context: CommandContext,
) -> Result<Listing<ClientDetails>, CommandError> {
    let range = RowRange::new(request.skip, request.limit)?;
    listing::gather(&console, &request, request.node.as_deref(), range, context.response_bytes_max).await
}

async fn list_subscriptions(
    console: Arc<Console>,
    request: ListSubscriptions,
    context: CommandContext,
) -> Result<Listing<SubscriptionDetails>, CommandError> {
    let range = RowRange::new(request.skip, request.limit)?;
    listing::gather(&console, &request, request.node.as_deref(), range, context.response_bytes_max).await
}

async fn list_topics(
    console: Arc<Console>,
    request: ListSubscribedTopics,
    context: CommandContext,
) -> Result<Listing<SubscribedTopic>, CommandError> {
    let range = RowRange::new(request.skip, request.limit)?;
    listing::gather(&console, &request, request.node.as_deref(), range, context.response_bytes_max).await
}

async fn get_client(console: Arc<Console>, GetClient { client }: GetClient) -> Result<ClientDetails, CommandError> {
    run_on_owner(&console, client, SessionOperation::Get).await
}

async fn list_client_messages(
    console: Arc<Console>,
    request: ListClientMessages,
    context: CommandContext,
) -> Result<ClientMessages, CommandError> {
    let operation = SessionOperation::ListMessages {
        in_flight: request.in_flight == Some(true),
        from: request.from.unwrap_or(0),
        limit: RowRange::new(None, request.limit)?.limit,
        with_payloads: request.payload != Some(false),
        // A delivery's topic does not show both its source and its original topic, so it cannot be authorized.
        with_leased: context.caller.is_none(),
    };
    let mut page: ClientMessages = run_on_owner(&console, request.client, operation).await?;
    // Only this node knows the caller, so the owner cannot apply its permissions.
    page.messages.retain(|message| context.may_read(&message.topic));
    let fitting = count_fitting(&page.messages, context.response_bytes_max);
    page.next = page.messages.get(fitting).map(|message| message.position).or(page.next);
    page.messages.truncate(fitting);
    Ok(page)
}

async fn list_client_subscriptions(
    console: Arc<Console>,
    ListClientSubscriptions { client }: ListClientSubscriptions,
    context: CommandContext,
) -> Result<Listing<SubscriptionDetails>, CommandError> {
    let mut listing: Listing<SubscriptionDetails> =
        run_on_owner(&console, client, SessionOperation::ListSubscriptions).await?;
    listing.rows.truncate(count_fitting(&listing.rows, context.response_bytes_max));
    Ok(listing)
}

async fn subscribe(console: Arc<Console>, request: AddSubscription) -> Result<SubscriptionDetails, CommandError> {
    run_on_owner(&console, request.client.clone(), SessionOperation::Subscribe(request)).await
}

async fn unsubscribe(
    console: Arc<Console>,
    RemoveSubscription { client, topic }: RemoveSubscription,
) -> Result<Empty, CommandError> {
    run_on_owner(&console, client, SessionOperation::Unsubscribe { filter: topic }).await
}

async fn disconnect_client(console: Arc<Console>, request: DisconnectClient) -> Result<Empty, CommandError> {
    let operation = SessionOperation::Disconnect { discard: request.discard == Some(true) };
    run_on_owner(&console, request.client, operation).await
}

async fn disconnect_clients(
    console: Arc<Console>,
    DisconnectClients { ids, wait }: DisconnectClients,
) -> Result<DisconnectedClients, CommandError> {
    if ids.len() > LIST_ROWS_MAX {
        return Err(format!("`ids` must have at most {LIST_ROWS_MAX} entries, got {}", ids.len()).into());
    }
    let call = CloseConnections { ids, wait: wait != Some(false) };
    let Replies { by_node, missing } = console.node().backend().gather(call, &console, None).await?;
    let ids: BTreeSet<String> = by_node.into_iter().flat_map(|(_, ids)| ids).collect();
    Ok(DisconnectedClients { ids: ids.into_iter().collect(), missing })
}

/// Closes the connections that some clients have to a node.
#[derive(Clone, Serialize, Deserialize)]
struct CloseConnections {
    ids: Vec<String>,
    wait: bool,
}

impl Call for CloseConnections {
    const CHANNEL: &'static str = "$cluster/client/disconnect";
    type State = Console;

    /// The clients that were connected.
    type Reply = Vec<String>;

    async fn answer(self, console: &Arc<Console>) -> Option<Self::Reply> {
        let were_connected = join_all(self.ids.iter().map(|id| console.disconnect_if_connected(id, self.wait))).await;
        Some(self.ids.into_iter().zip(were_connected).filter_map(|(id, was)| was.then_some(id)).collect())
    }
}
