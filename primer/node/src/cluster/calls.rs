//! Calls to another node: requests whose answer is a whole value, and may take a while (docs/decisions/0079).
//!
//! The receiver confirms a call at once, and sends the reply later as a request of its own. Both are JSON, so that a
//! new version can add fields.

use std::{collections::BTreeMap, pin::Pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer_mesh::{
    channel::{Encoded, Request},
    id::NodeId,
    queue::query::Begun,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::{RawValue, to_raw_value};
use tokio::{sync::oneshot, time::timeout};

use super::{
    Cluster, Peer,
    channels::{Channels, Responder},
};
use crate::system::random;

/// Request with a typed reply. Each type has a channel of its own.
pub trait Call: Serialize + DeserializeOwned + Clone + Send + Sync + 'static {
    /// Name of the channel, which begins with `$cluster/`. All versions must use the same name.
    const CHANNEL: &'static str;

    /// Reply of the receiver.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
}

/// Replies of nodes to one call.
#[derive(Debug)]
pub struct Replies<R> {
    /// Replies, each with the name of its node.
    pub by_node: Vec<(String, R)>,
    /// Nodes that are silent, slow, or of a version without the call.
    pub missing: Vec<String>,
}

/// A [`Call`] without its type, so that the program has the code that sends calls only once.
#[derive(Debug, Clone)]
pub(crate) struct EncodedCall {
    channel: &'static str,
    json: Box<RawValue>,
}

impl EncodedCall {
    pub(crate) fn new<C: Call>(call: &C) -> Self {
        Self { channel: C::CHANNEL, json: to_raw_value(call).unwrap_or_default() }
    }
}

/// Call on its way.
#[derive(Serialize, Deserialize)]
struct NumberedCall<'a> {
    from: u64,
    number: u64,
    #[serde(borrow)]
    call: &'a RawValue,
}

/// Function that begins to answer the JSON of a call; `None` if the call is damaged.
type CallHandler = dyn Fn(&[u8]) -> Option<Replying> + Send + Sync;

/// Future with the JSON of a reply; `None` if the node cannot reply.
type Replying = Pin<Box<dyn Future<Output = Option<Vec<u8>>> + Send>>;

/// Reply on its way: u64 number of the call (little-endian), then JSON.
struct NumberedReply {
    number: u64,
    json: Vec<u8>,
}

impl Request for NumberedReply {
    const CHANNEL: &'static str = "$cluster/calls/reply";
    type Answer = ();

    fn to_bytes(&self) -> Vec<u8> {
        [&self.number.to_le_bytes()[..], &self.json].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (number, json) = bytes.split_first_chunk()?;
        Some(Self { number: u64::from_le_bytes(*number), json: json.to_vec() })
    }
}

/// Calls of this node that wait for their replies, by number.
#[derive(Debug, Clone, Default)]
pub struct Calls(Arc<Mutex<BTreeMap<u64, oneshot::Sender<Vec<u8>>>>>);

impl Calls {
    /// Takes all replies that come over the channels of a node.
    pub(crate) fn new(channels: &Channels) -> Self {
        let calls = Self::default();
        let waiting = Arc::clone(&calls.0);
        channels.serve(move |reply: NumberedReply, responder: Responder<()>| {
            if let Some(caller) = waiting.lock().remove(&reply.number) {
                // The caller may have given up.
                let _ = caller.send(reply.json);
            }
            responder.send(&());
        });
        calls
    }

    /// Sets the handler of a call, under the terms of [`Channels::serve`]. Each future runs as a task of its own, and
    /// returns `None` if the node cannot reply.
    pub fn serve<C: Call, F>(channels: &Channels, handle: impl Fn(C) -> F + Send + Sync + 'static)
    where
        F: Future<Output = Option<C::Reply>> + Send + 'static,
    {
        let handler = move |json: &[u8]| -> Option<Replying> {
            let replying = handle(serde_json::from_slice(json).ok()?);
            Some(Box::pin(async move { serde_json::to_vec(&replying.await?).ok() }))
        };
        Self::serve_json(channels, C::CHANNEL, Box::new(handler));
    }

    fn serve_json(channels: &Channels, channel: &'static str, handler: Box<CallHandler>) {
        channels.serve_encoded(channel, move |bytes, responder: Responder<Begun>| {
            let NumberedCall { from, number, call } = serde_json::from_slice(bytes).ok()?;
            let cluster = responder.cluster.clone();
            let replying = handler(call.get().as_bytes())?;
            crate::system::spawn(async move {
                let json = replying.await.unwrap_or_default();
                // A caller that does not get the reply runs out of patience.
                let _ = cluster.send(NodeId(from), &NumberedReply { number, json });
            });
            responder.send(&Begun);
            Some(())
        });
    }

    /// Calls a node, and returns the JSON of the reply. Returns `None` if the node is silent, does not know the call,
    /// or takes too long. The call may have been carried out all the same.
    pub(crate) async fn call(
        self,
        cluster: Cluster,
        peer: Peer,
        call: EncodedCall,
        patience: Duration,
    ) -> Option<Vec<u8>> {
        // On a link that is too thin, the replies would hold up the messages of devices.
        if !peer.is_steady() || peer.link.is_some_and(|link| link.is_slow) {
            return None;
        }
        let node = peer.id;
        let number = random();
        let (caller, reply) = oneshot::channel();
        self.0.lock().retain(|_, earlier| !earlier.is_closed());
        self.0.lock().insert(number, caller);
        let exchange = async {
            let numbered = NumberedCall { from: cluster.node().0, number, call: &call.json };
            let bytes = serde_json::to_vec(&numbered).ok()?;
            let request = Encoded::<EncodedCall>::on_channel(call.channel, &bytes);
            cluster.ask_encoded::<Begun>(node, request.parcel()).await?;
            reply.await.ok()
        };
        timeout(patience, exchange).await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use super::NumberedCall;

    #[test]
    fn a_call_has_the_json_that_earlier_versions_send_and_read() {
        let json = r#"{"from":7,"number":8,"call":{"client":"pump"}}"#;
        let numbered: NumberedCall<'_> = serde_json::from_str(json).unwrap();
        assert_eq!(numbered.call.get(), r#"{"client":"pump"}"#);
        assert_eq!(serde_json::to_string(&numbered).unwrap(), json);
    }
}
