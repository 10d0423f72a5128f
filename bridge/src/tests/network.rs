//! Simulated hosts, connected by cables that can delay traffic, break or go silent.

use std::{collections::BTreeMap, future::pending, hash::BuildHasher, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex, split},
    sync::watch,
    time::sleep,
};

use crate::bridge::Dialer;

/// State of the cable to a host. Any change ends its open connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cable {
    Up,
    /// Open connections are reset and new ones are refused.
    Down,
    /// All traffic is silently dropped.
    Silent,
}

struct Host {
    accept: Box<dyn Fn(DuplexStream) + Send>,
    cable: watch::Sender<Cable>,
    dials: usize,
}

struct State {
    hosts: BTreeMap<String, Host>,
    random: u64,
    /// Transmission time per byte.
    byte_time: Duration,
    /// Total bytes sent by the dialing ends.
    bytes_sent: usize,
}

#[derive(Clone)]
pub(super) struct Network(Arc<Mutex<State>>);

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            hosts: BTreeMap::new(),
            random: seed << 32,
            byte_time: Duration::ZERO,
            bytes_sent: 0,
        })))
    }

    /// Returns a random number less than `bound`.
    pub(super) fn below(&self, bound: u64) -> u64 {
        let mut state = self.0.lock();
        state.random += 1;
        foldhash::quality::FixedState::default().hash_one(state.random) % bound
    }

    /// Sleeps for a random time of up to `ms_max` milliseconds.
    pub(super) async fn pause(&self, ms_max: u64) {
        sleep(Duration::from_millis(self.below(ms_max + 1))).await;
    }

    pub(super) fn listen(&self, host: &str, accept: impl Fn(DuplexStream) + Send + 'static) {
        let new_host = Host { accept: Box::new(accept), cable: watch::Sender::new(Cable::Up), dials: 0 };
        self.0.lock().hosts.insert(host.to_owned(), new_host);
    }

    pub(super) fn set(&self, host: &str, cable: Cable) {
        self.0.lock().hosts[host].cable.send_replace(cable);
    }

    pub(super) fn slow_down(&self, bytes_per_second: u32) {
        self.0.lock().byte_time = Duration::from_secs(1) / bytes_per_second;
    }

    /// Returns the number of connection attempts to a host.
    pub(super) fn dials(&self, host: &str) -> usize {
        self.0.lock().hosts[host].dials
    }

    pub(super) fn bytes_sent(&self) -> usize {
        self.0.lock().bytes_sent
    }

    pub(super) fn dialer(&self) -> Dialer {
        let network = self.clone();
        Arc::new(move |server| {
            let opened = network.open(server.host());
            Box::pin(async move {
                if opened.as_ref().is_err_and(|cable| *cable == Cable::Silent) {
                    sleep(server.patience.unwrap()).await;
                }
                opened.map(|stream| Box::new(stream) as _).map_err(|cable| format!("the cable is {cable:?}").into())
            })
        })
    }

    fn open(&self, host: &str) -> Result<DuplexStream, Cable> {
        let mut state = self.0.lock();
        let host = state.hosts.get_mut(host).ok_or(Cable::Down)?;
        host.dials += 1;
        let mut cable = host.cable.subscribe();
        let (near, near_end) = duplex(1 << 16);
        let (far, far_end) = duplex(1 << 16);
        if *cable.borrow() != Cable::Up {
            return Err(*cable.borrow());
        }
        (host.accept)(far);
        let network = self.clone();
        let mut near_end = split(near_end);
        let mut far_end = split(far_end);
        tokio::spawn(async move {
            let there = network.pass(&mut near_end.0, &mut far_end.1, true);
            let back = network.pass(&mut far_end.0, &mut near_end.1, false);
            let both = async { tokio::join!(biased; there, back) };
            tokio::select! { biased; _ = cable.changed() => {}, _ = both => {} }
            if *cable.borrow() == Cable::Silent {
                pending::<()>().await;
            }
        });
        Ok(near)
    }

    /// Forwards bytes in randomly sized chunks, delaying each one.
    async fn pass(&self, from: &mut (impl AsyncRead + Unpin), to: &mut (impl AsyncWrite + Unpin), is_counted: bool) {
        let mut buffer = vec![0; 1 << 14];
        while let Ok(len @ 1..) = from.read(&mut buffer).await {
            self.0.lock().bytes_sent += if is_counted { len } else { 0 };
            let (first, second) = buffer[..len].split_at(self.below(len as u64) as usize);
            for piece in [first, second] {
                let byte_time = self.0.lock().byte_time;
                sleep(byte_time * piece.len() as u32 + Duration::from_millis(self.below(11))).await;
                // The reader may have been dropped.
                let _ = to.write_all(piece).await;
            }
        }
        // The reader may have been dropped.
        let _ = to.shutdown().await;
    }
}
