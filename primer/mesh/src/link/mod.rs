//! Links between nodes: connections, frames and their wire format. Drivers start at [`endpoint`].

pub mod congestion_window;
pub mod endpoint;
pub mod forwards;
pub mod frame;
pub mod mesh;
pub mod shares;
pub mod wire;
