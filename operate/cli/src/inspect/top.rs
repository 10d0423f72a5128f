//! `primer top`: key handling and rendering.

use std::{collections::VecDeque, io::IsTerminal, process::ExitCode, time::Duration};

use clap::{Args, ValueEnum};
use primer_diagnostic::with_inline_hint;
use primer_inspect::{
    commands::{AskWhy, Disconnect, GetOverview},
    model::Overview,
};
use primer_mapping::commands::{GetStats, StatusByRule};
use ratatui::{
    DefaultTerminal, Frame,
    crossterm::event::{self, KeyCode, KeyModifiers},
    layout::{
        Constraint::{Fill, Length},
        Layout,
    },
    style::{Style, Stylize},
    text::Text,
    widgets::{List, ListState, Paragraph, Wrap},
};

use super::{
    hints,
    top_pages::{self, TopPage},
    trace::{self, TraceReader},
    why,
};
use crate::{
    control::{ControlConnection, TargetArgs, print},
    report,
    table::plain,
};

const SORTS: [&str; 6] = ["in", "out", "bytes", "wait", "drops", "name"];
/// Longest pause between two screens.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of alarms on the screen.
const ALARMS_MAX: usize = 4;
/// Maximum number of lines of a trace on the screen.
const LINES_MAX: usize = 200;

/// Options of `primer top`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct TopArgs {
    /// Page to show first.
    #[arg(value_enum, default_value = "clients")]
    page: TopPage,
    /// Sort order for clients.
    #[arg(long, value_parser = SORTS, default_value = "in")]
    sort: String,
    /// Only show clients, flows and queues whose name contains this string.
    #[arg(long, value_name = "TEXT")]
    filter: Option<String>,
    /// Only include this node instead of the whole cluster.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Maximum number of rows (1 to 1000).
    #[arg(short = 'n', long = "count", value_name = "N", default_value_t = 100)]
    limit: u16,
    /// Print the page once and exit. Implied by --json, or if the output is not a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug)]
enum InputMode {
    Table,
    Filter,
    /// Question before a client is disconnected.
    Confirm(String),
    /// Text shown until the next key.
    Notice(String),
    Trace(TraceReader, VecDeque<String>),
}

struct TopScreen<'t> {
    top: &'t TopArgs,
    control: ControlConnection,
    page: TopPage,
    sort: &'t str,
    filter: String,
    mode: InputMode,
    is_paused: bool,
    cursor: ListState,
    overview: Overview,
    stats: StatusByRule,
}

pub(crate) fn run(top: &TopArgs) -> anyhow::Result<ExitCode> {
    let mut screen = TopScreen {
        top,
        control: ControlConnection::open(&top.target)?,
        page: top.page,
        sort: &top.sort,
        filter: top.filter.clone().unwrap_or_default(),
        mode: InputMode::Table,
        is_paused: false,
        cursor: ListState::default(),
        overview: Overview::default(),
        stats: StatusByRule::default(),
    };
    screen.refresh()?;
    if top.once || top.target.json || !std::io::stdout().is_terminal() {
        let all = &screen.overview;
        let alarms: String = all.alarms.iter().map(top_pages::alarm).collect();
        let text = format!("{}{alarms}\n{}", top_pages::summary(all), top.page.text(all, &screen.stats));
        match top.page {
            TopPage::Rules => print(&top.target, &screen.stats, |_| text),
            _ => print(&top.target, all, |_| text),
        }?;
    } else {
        let shown = screen.show(&mut ratatui::try_init()?);
        ratatui::restore();
        shown?;
    }
    screen.control.end().map(|()| ExitCode::SUCCESS)
}

impl TopScreen<'_> {
    fn show(&mut self, terminal: &mut DefaultTerminal) -> anyhow::Result<()> {
        loop {
            terminal.draw(|frame| self.draw(frame))?;
            if event::poll(PAUSE)?
                && let Some(key) = event::read()?.as_key_press_event()
            {
                let is_interrupt = (key.code, key.modifiers) == (KeyCode::Char('c'), KeyModifiers::CONTROL);
                if is_interrupt || matches!((&self.mode, key.code), (InputMode::Table, KeyCode::Char('q'))) {
                    return Ok(());
                }
                self.mode = self
                    .press(key.code)
                    .unwrap_or_else(|error| InputMode::Notice(plain(&with_inline_hint(&report::diagnose(&error)))));
            }
            self.refresh()?;
        }
    }

    fn refresh(&mut self) -> anyhow::Result<()> {
        // Poll even while paused, to keep the connection alive.
        let mut overview = self.control.call(&GetOverview {
            sort: Some(serde_json::from_value(self.sort.into())?),
            filter: Some(self.filter.clone()),
            limit: Some(self.top.limit.into()),
            node: self.top.node.clone(),
        })?;
        hints::add_address(&mut overview.alarms, &self.top.target);
        if self.page == TopPage::Rules && (!self.is_paused || self.stats.rules.is_empty()) {
            self.stats = self.control.call(&GetStats { rule: None, node: self.top.node.clone() })?;
        }
        if let InputMode::Trace(tracer, lines) = &mut self.mode {
            lines.extend(tracer.poll(&mut self.control)?.iter().map(trace::line));
            lines.drain(..lines.len().saturating_sub(LINES_MAX));
        }
        if !self.is_paused {
            if let Some(id) = self.selected() {
                self.cursor.select(overview.clients.iter().position(|row| row.id == id));
            }
            self.overview = overview;
        }
        Ok(())
    }

    fn selected(&self) -> Option<String> {
        self.overview
            .clients
            .get(self.cursor.selected().filter(|_| self.page == TopPage::Clients)?)
            .map(|row| row.id.clone())
    }

    /// Carries out a key, and returns the next mode.
    fn press(&mut self, key: KeyCode) -> anyhow::Result<InputMode> {
        Ok(match (&self.mode, key, self.selected()) {
            (InputMode::Filter, KeyCode::Char(letter), _) => {
                self.filter.push(letter);
                InputMode::Filter
            }
            (InputMode::Filter, KeyCode::Backspace, _) => {
                self.filter.pop();
                InputMode::Filter
            }
            (InputMode::Confirm(client), KeyCode::Char('y'), _) => {
                self.control.call(&Disconnect { client: client.clone() }).map(|_| InputMode::Table)?
            }
            (InputMode::Table, KeyCode::Char('/'), _) => InputMode::Filter,
            (InputMode::Table, KeyCode::Char('k'), Some(client)) => InputMode::Confirm(client),
            (InputMode::Table, KeyCode::Char('t'), Some(client)) => {
                InputMode::Trace(TraceReader::new(&client, None), VecDeque::new())
            }
            (InputMode::Table, KeyCode::Enter, Some(client)) => {
                let answer = self.control.call(&AskWhy { client: client.clone(), topic: None, publish: None })?;
                InputMode::Notice(why::text(None, &answer))
            }
            (InputMode::Table, key, _) => {
                self.navigate(key);
                InputMode::Table
            }
            _ => InputMode::Table,
        })
    }

    fn navigate(&mut self, key: KeyCode) {
        match key {
            KeyCode::Down => self.cursor.select_next(),
            KeyCode::Up => self.cursor.select_previous(),
            KeyCode::Esc => self.filter.clear(),
            KeyCode::Char('p') => self.is_paused = !self.is_paused,
            KeyCode::Char('s') => {
                self.sort = SORTS.into_iter().skip_while(|sort| *sort != self.sort).nth(1).unwrap_or(SORTS[0]);
            }
            KeyCode::Char(key) => {
                if let Some((_, page)) = ('1'..).zip(TopPage::value_variants()).find(|(digit, _)| *digit == key) {
                    self.page = *page;
                    self.cursor = ListState::default();
                }
            }
            _ => {}
        }
    }

    fn draw(&mut self, frame: &mut Frame<'_>) {
        let alarms = Text::from(self.overview.alarms.iter().take(ALARMS_MAX).map(top_pages::alarm).collect::<String>());
        let heights = [Length(2), Length(alarms.height() as u16), Length(1), Fill(1), Length(2)];
        let [first, second, head, body, last] = Layout::vertical(heights).areas(frame.area());
        frame.render_widget(Text::from(top_pages::summary(&self.overview)).bold(), first);
        frame.render_widget(alarms.red(), second);
        frame.render_widget(Text::from(self.help()).reversed(), last);
        match &self.mode {
            InputMode::Notice(text) => frame.render_widget(Paragraph::new(&**text).wrap(Wrap { trim: false }), body),
            InputMode::Trace(_, lines) => {
                frame.render_widget(List::new(lines.iter().rev().take(body.height.into()).rev().cloned()), body);
            }
            InputMode::Table | InputMode::Filter | InputMode::Confirm(_) => {
                let text = self.page.text(&self.overview, &self.stats);
                let mut lines = text.lines();
                frame.render_widget(lines.next().unwrap_or_default().bold(), head);
                frame.render_stateful_widget(
                    List::new(lines).highlight_style(Style::new().reversed()),
                    body,
                    &mut self.cursor,
                );
            }
        }
    }

    fn help(&self) -> String {
        let sort = self.sort;
        let filter = plain(&self.filter);
        let pause = if self.is_paused { "PAUSED" } else { "pause" };
        match &self.mode {
            InputMode::Table => format!(
                "1 clients  2 flows  3 queues  4 rules  5 store  p {pause}  q quit\n\
                 Down select  Enter details  t trace  k disconnect  s sort: {sort}  / filter {filter}"
            ),
            InputMode::Filter => format!("Filter: {filter}_"),
            InputMode::Confirm(client) => format!("Disconnect {}? y/n", plain(client)),
            InputMode::Notice(_) | InputMode::Trace(..) => "Press any key to go back".to_owned(),
        }
    }
}
