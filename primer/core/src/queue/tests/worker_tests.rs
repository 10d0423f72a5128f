//! Scenarios with realistic workers: slow ones, ones that crash, and ones that hang or skip a job.

use std::collections::VecDeque;

use super::*;

const LIMITED: QueueTerms = QueueTerms { deliveries_max: 3, ..TERMS };

/// A worker that handles jobs sequentially.
struct Worker {
    id: ConsumerId,
    /// How long a job takes, or `None` if the worker drops it without responding.
    job_ms: fn(u64) -> Option<u64>,
    /// Network latency to the worker.
    link_ms: u64,
    /// Jobs and their arrival times.
    inbox: VecDeque<(u64, Given)>,
    busy: Option<(u64, Given)>,
    begun: Vec<u64>,
    held_max: usize,
}

/// A job queue and its workers.
struct Site {
    queue: Queue<Letter>,
    group: GroupId,
    workers: Vec<Worker>,
    now_ms: u64,
    dead: Vec<u64>,
}

impl Site {
    fn with_jobs(count: u64) -> Self {
        let (mut queue, group) = grouped(LIMITED, GroupOptions::default());
        push_all(&mut queue, 0..count);
        Self { queue, group, workers: Vec::new(), now_ms: 0, dead: Vec::new() }
    }

    fn add_worker(&mut self, credit: Credit, job_ms: fn(u64) -> Option<u64>) -> &mut Worker {
        let id = self.queue.consumers().attach(self.group, credit).unwrap();
        self.workers.push_mut(Worker {
            id,
            job_ms,
            link_ms: 0,
            inbox: VecDeque::new(),
            busy: None,
            begun: Vec::new(),
            held_max: 0,
        })
    }

    /// Runs for `ms` milliseconds, or until the queue is empty.
    fn run(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms && !self.queue.is_empty() {
            self.queue.handle_timeout(self.now_ms);
            self.dispatch();
            for index in 0..self.workers.len() {
                self.work(index);
            }
            self.now_ms += 1;
        }
    }

    fn dispatch(&mut self) {
        self.queue.dispatch(self.now_ms);
        let events = self.queue.take_events();
        for event in &events {
            if let QueueEvent::Gone { position, fate: EndReason::Dead(_), .. } = event {
                self.dead.push(position.0);
            }
        }
        for job in given(events) {
            let worker = self.workers.iter_mut().find(|worker| worker.id == job.consumer).unwrap();
            worker.inbox.push_back((self.now_ms + worker.link_ms, job));
            worker.held_max = worker.held_max.max(worker.inbox.len() + usize::from(worker.busy.is_some()));
        }
    }

    fn work(&mut self, index: usize) {
        let now_ms = self.now_ms;
        loop {
            if let Some((_, job)) = self.workers[index].busy.take_if(|(done_ms, _)| *done_ms <= now_ms) {
                // The lease may have expired.
                let _ = job.settle(&mut self.queue, now_ms, Verdict::Ack);
                self.dispatch();
            }
            let worker = &mut self.workers[index];
            let is_idle = worker.busy.is_none();
            let Some((_, job)) = worker.inbox.pop_front_if(|(at_ms, _)| is_idle && *at_ms <= now_ms) else { return };
            worker.begun.push(job.id);
            worker.busy = (worker.job_ms)(job.id).map(|job_ms| (now_ms.saturating_add(job_ms), job));
        }
    }
}

const fn adaptive(lease_ms: Option<u64>) -> Credit {
    Credit { messages: 1_000, is_adaptive: true, lease_ms }
}

#[test]
fn adaptive_window_holds_one_second_of_work() {
    type JobTime = fn(u64) -> Option<u64>;
    let speeds: [(JobTime, usize); 4] =
        [(|_| Some(5_000), 1), (|_| Some(500), 2), (|_| Some(10), 100), (|_| Some(0), 1_000)];
    for (job_ms, held_max) in speeds {
        let mut site = Site::with_jobs(5_000);
        site.add_worker(adaptive(None), job_ms);
        site.run(20_000);
        assert_eq!(site.workers[0].held_max, held_max, "{:?} ms per job", job_ms(0));
    }
}

/// Regression: if all responses in a round arrived together, the window stayed at a fraction of the link's capacity.
#[test]
fn window_grows_with_bursty_acks_on_slow_link() {
    for round_trip_ms in [1, 50, 600] {
        let mut window = DeliveryWindow::new(adaptive(None));
        let mut leases = (0..).map(LeaseId);
        for round in 0..40 {
            let burst: Vec<LeaseId> = leases.by_ref().take(window.free() as usize).collect();
            for &lease in &burst {
                window.assign(
                    round * round_trip_ms,
                    Assignment { lease, position: 0, attempts: Attempts::default() },
                    false,
                );
            }
            for lease in burst {
                window.answer((round + 1) * round_trip_ms, lease, Verdict::Ack);
            }
        }
        assert_eq!(window.free(), 1_000, "{round_trip_ms} ms");
    }
}

#[test]
fn fast_worker_on_high_latency_link_gets_full_window() {
    let mut site = Site::with_jobs(10_000);
    site.add_worker(adaptive(None), |_| Some(0)).link_ms = 600;
    site.run(20_000);
    assert_eq!((site.workers[0].held_max, site.queue.len()), (1_000, 0));
}

#[test]
fn second_worker_gets_half_of_backlog() {
    let mut site = Site::with_jobs(200);
    site.add_worker(adaptive(None), |_| Some(100));
    site.run(2_000);
    site.add_worker(adaptive(None), |_| Some(100));
    site.run(20_000);
    assert!((85..=95).contains(&site.workers[1].begun.len()), "{}", site.workers[1].begun.len());
}

#[test]
fn lease_timer_starts_when_job_reaches_front() {
    let mut site = Site::with_jobs(30);
    site.add_worker(Credit { messages: 30, is_adaptive: false, lease_ms: Some(2_000) }, |_| Some(500));
    site.run(60_000);
    assert_eq!((site.workers[0].begun.clone(), site.dead), ((0..30).collect(), vec![]));
}

#[test]
fn only_poison_job_is_dead_lettered() {
    for credit in [adaptive(None), Credit { messages: 50, ..Credit::default() }] {
        let mut site = Site::with_jobs(50);
        let mut crashes = 0;
        while !site.queue.is_empty() {
            site.add_worker(credit, |job| Some(if job == 20 { u64::MAX } else { 1 }));
            site.run(1_000);
            let worker = site.workers.remove(0);
            crashes += u32::from(worker.busy.is_some());
            site.queue.consumers().detach(site.now_ms, site.group, worker.id);
            site.dispatch();
            assert!(crashes <= 4);
        }
        assert_eq!((site.dead, crashes), (vec![20], 4), "expected one crash in a batch and three in isolation");
    }
}

#[test]
fn hung_worker_fails_one_job_and_is_not_flooded() {
    let mut site = Site::with_jobs(30);
    site.add_worker(adaptive(Some(100)), |_| Some(u64::MAX));
    site.run(20_000);
    assert_eq!(site.dead, [0]);
    assert!(site.workers[0].inbox.len() < 20, "{}", site.workers[0].inbox.len());
}

#[test]
fn dropped_jobs_do_not_block_other_jobs() {
    for credit in [adaptive(Some(100)), Credit { messages: 1, is_adaptive: false, lease_ms: Some(100) }] {
        let mut site = Site::with_jobs(50);
        site.add_worker(credit, |job| (![0, 10, 30].contains(&job)).then_some(10));
        site.run(10_000);
        site.dead.sort_unstable();
        assert_eq!((site.dead, site.queue.len()), (vec![0, 10, 30], 0));
    }
}

#[test]
fn sole_worker_with_short_lease_runs_each_job_once() {
    let mut site = Site::with_jobs(10);
    site.add_worker(adaptive(Some(200)), |_| Some(300));
    site.run(10_000);
    assert_eq!((site.workers[0].begun.get(..10), site.dead), (Some(&(0..10).collect::<Vec<_>>()[..]), vec![]));
}

/// Regression: the worker received new jobs while it was still working through old ones. They expired, ran again, and
/// were dead-lettered.
#[test]
fn slow_job_does_not_repeat_or_fail_other_jobs() {
    let speeds: [fn(u64) -> Option<u64>; 2] =
        [|job| Some(if job == 20 { 1_500 } else { 20 }), |job| Some(if job == 20 { 10_000 } else { 20 })];
    for job_ms in speeds {
        let mut site = Site::with_jobs(60);
        site.add_worker(adaptive(Some(1_000)), job_ms);
        site.run(100_000);
        let others: Vec<u64> = site.workers[0].begun.iter().copied().filter(|job| *job != 20).collect();
        assert_eq!(others, (0..60).filter(|job| *job != 20).collect::<Vec<_>>());
        assert_eq!((site.queue.len(), site.dead), (0, Vec::new()));
    }
}

#[test]
fn extended_job_stays_with_worker() {
    let (mut queue, _, _) = served(LIMITED, 2);
    push_all(&mut queue, 0..2);
    let jobs = dispatch(&mut queue, 0);
    queue.extend(5, jobs[1].receipt(), Some(100)).unwrap();
    let again = tick(&mut queue, 10);
    assert_eq!((ids(&again), again[0].attempt()), (vec![0], 2), "the worker is alive, and has skipped the first job");
    again[0].settle(&mut queue, 11, Verdict::Ack).unwrap();
    assert!(tick(&mut queue, 104).is_empty());
    assert_eq!(ids(&tick(&mut queue, 105)), [1]);
}
