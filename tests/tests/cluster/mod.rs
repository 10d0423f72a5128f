//! Clusters of brokers: clients at different nodes behave as if there were one broker.

mod bridges;
mod clients;
mod clocks;
mod commands;
mod definitions;
mod devices;
mod faults;
mod fixture;
mod groups;
mod http;
mod load;
mod logs;
mod members;
mod memory;
mod messages;
mod moves;
mod operating;
mod partitions;
mod policies;
mod queue_faults;
mod queues;
mod retained;
mod rules;
mod take_over;
mod wills;
