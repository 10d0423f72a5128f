//! Queues and their consumer groups over MQTT: `$queue/NAME`, `$share/GROUP/$queue/NAME`, `$dead/NAME`, `$browse/NAME`.

mod answering;
mod breaking;
mod browsing;
mod consuming;
mod killing;
mod overflow;
mod publishing;
mod shorthand;
