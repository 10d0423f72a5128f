//! Links between nodes: connections, the frames on them, and their bytes. [`endpoint`] is the entrance for a driver.

pub mod congestion_window;
pub mod endpoint;
pub mod forwards;
pub mod frame;
pub mod mesh;
pub mod shares;
pub mod wire;
