//! Embedded cluster: three processes share a job queue and a result log. One is killed partway through, and
//! the other two finish all jobs.
//!
//! When run without arguments, the program becomes the first member and spawns two workers as child processes.

use std::{
    collections::BTreeSet,
    net::TcpListener,
    path::Path,
    process::{Child, Command},
    time::Duration,
};

use anyhow::Context;
use primer::{LogDefinition, Node, Secret, Start};

const JOBS: usize = 100;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [directory, address] => work(join(directory.as_ref(), address, &std::env::var("PRIMER_JOIN")?).await?).await,
        _ => lead().await,
    }
}

/// Starts a cluster member. All members use the same join string, which holds the secret and their addresses.
async fn join(directory: &Path, address: &str, line: &str) -> anyhow::Result<Node> {
    Ok(Node::builder().data_dir(directory).cluster_bind(address.parse()?).join(line).start().await?)
}

/// Takes jobs from the queue, and appends each result to the log.
async fn work(node: Node) -> anyhow::Result<()> {
    let results = node.create_log("results", LogDefinition::default()).await?;
    let worker = node.queue("jobs")?.typed::<usize>().worker().run(async move |job| {
        tokio::time::sleep(Duration::from_millis(20)).await; // simulate work
        results.append(format!("job {}", job.data)).await?;
        Ok(())
    });
    Ok(worker.await?)
}

/// Pushes the jobs, reads the results, and kills a worker halfway through.
async fn lead() -> anyhow::Result<()> {
    let directory = std::env::temp_dir().join(format!("primer-cluster-{}", std::process::id()));
    let addresses = [free_address()?, free_address()?, free_address()?];
    let line = format!("{}@{}", Secret::generate()?.reveal(), addresses.join(","));
    let mut doomed = Some(Worker::spawn(&directory.join("1"), &addresses[1], &line)?);
    let survivor = Worker::spawn(&directory.join("2"), &addresses[2], &line)?;
    let node = join(&directory.join("0"), &addresses[0], &line).await?;

    let results = node.create_log("results", LogDefinition::default()).await?;
    let jobs = node.queue("jobs")?.typed::<usize>();
    for job in 0..JOBS {
        jobs.push(&job).await?; // the job is now stored by two processes
    }

    // Delivery is at least once: the killed worker may have appended a result without acknowledging its job.
    let mut done = BTreeSet::new();
    let mut reader = results.follow(Start::Earliest).await?;
    while done.len() < JOBS {
        let result = reader.next().await.context("the node has stopped")??;
        done.insert(result.payload().to_vec());
        if let Some(worker) = doomed.take_if(|_| done.len() == JOBS / 2) {
            drop(worker);
            println!("killed a worker after {} jobs", done.len());
        }
    }
    println!("all {JOBS} jobs are done");

    drop(survivor);
    node.shutdown(Duration::ZERO).await;
    Ok(std::fs::remove_dir_all(directory)?)
}

/// A worker process. Dropping it kills the process with SIGKILL.
struct Worker(Child);

impl Worker {
    fn spawn(directory: &Path, address: &str, line: &str) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        // Other users on the machine can read a process's arguments, but not its environment.
        command.arg(directory).arg(address).env("PRIMER_JOIN", line);
        Ok(Self(command.spawn()?))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The process may have already exited.
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn free_address() -> anyhow::Result<String> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string())
}
