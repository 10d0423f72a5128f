// Edit this file while the demo is running. The nodes reload it, and keep the old rule if the new one does not compile.

rule("everything", "#", |msg| {
    enqueue("jobs", msg);
    ok
});
