//! The full-screen view of `dfs top`.

use std::io;
use std::time::Duration;

use dfs_cli::error::{Failure, Result};
use dfs_cli::text;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::{self, Cell, Table};
use ratatui::{DefaultTerminal, Frame};

use super::report::{Report, Row, Sort, headers};

/// The columns of operations, bytes read, bytes written and latency.
const NUMBER_WIDTHS: [u16; 4] = [7, 8, 8, 8];
/// The first column is wider for a total of operations.
const TOTAL_WIDTH: u16 = 13;

pub struct View {
    pub sort: Sort,
    pub totals: bool,
    /// The one list that fills the screen.
    pub only: Option<usize>,
}

/// Restores the terminal when it is dropped, which includes a signal and an error.
pub struct Screen(DefaultTerminal);

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = self.0.show_cursor();
        let _ = ratatui::try_restore();
    }
}

fn terminal_failed(error: io::Error) -> Failure {
    Failure::io("cannot use the terminal", &error).hint("`dfs top --once` prints plain text")
}

impl Screen {
    pub fn open() -> Result<Screen> {
        ratatui::try_init().map(Screen).inspect_err(|_| drop(ratatui::try_restore())).map_err(terminal_failed)
    }

    pub fn draw(&mut self, report: &Report, view: &View) -> Result {
        self.0.draw(|frame| draw(frame, report, view)).map(drop).map_err(terminal_failed)
    }

    /// Waits for a key or a change of size. Returns `false` if the user quits.
    pub async fn input(&mut self, view: &mut View) -> Result<bool> {
        while !event::poll(Duration::ZERO).map_err(terminal_failed)? {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        match event::read().map_err(terminal_failed)? {
            Event::Key(key) => view.press(key),
            _ => Ok(true),
        }
    }
}

impl View {
    fn press(&mut self, key: KeyEvent) -> Result<bool> {
        match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Err(Failure::interrupted()),
            KeyCode::Char('q' | 'Q') | KeyCode::Esc => return Ok(false),
            KeyCode::Char('t') => self.totals = !self.totals,
            KeyCode::Char('s') => {
                self.sort = [Sort::Read, Sort::Write, Sort::Latency, Sort::Ops][self.sort as usize];
            }
            KeyCode::Tab => self.only = self.only.map_or(Some(0), |list| Some(list + 1).filter(|next| *next < 4)),
            _ => {}
        }
        Ok(true)
    }
}

/// Divides `lines` among lists that want the given numbers of lines. A short list gets all that it wants, and the
/// others get equal parts.
fn share(mut lines: usize, wanted: &[usize]) -> Vec<usize> {
    let mut order: Vec<usize> = (0..wanted.len()).collect();
    order.sort_by_key(|at| wanted[*at]);
    let mut given = vec![0; wanted.len()];
    for (done, at) in order.into_iter().enumerate() {
        given[at] = wanted[at].min(lines / (wanted.len() - done));
        lines -= given[at];
    }
    given
}

fn draw(frame: &mut Frame<'_>, report: &Report, view: &View) {
    let [head, body, foot] =
        Layout::vertical([Constraint::Length(2), Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
    let headline = report.headline(view.totals);
    frame.render_widget(Line::styled(text::escape(&headline), Style::new().bold()), head);
    let other = if view.totals { "rates" } else { "totals" };
    frame.render_widget(Line::raw(format!("q quit   s sort   t {other}   Tab one list")), foot);

    let lists = report.lists(view.sort, view.totals);
    let lists: Vec<_> = (0..).zip(lists).filter(|(at, _)| view.only.is_none_or(|only| only == *at)).collect();
    // Each list has a header, and an empty line after it.
    let wanted: Vec<usize> = lists.iter().map(|(_, (_, rows))| rows.len() + 2).collect();
    let heights = share(body.height.into(), &wanted).into_iter().map(|lines| Constraint::Length(lines as u16));
    for ((_, (title, rows)), area) in lists.iter().zip(Layout::vertical(heights).split(body).iter()) {
        draw_list(frame, *area, title, rows, view);
    }
}

fn draw_list(frame: &mut Frame<'_>, area: Rect, title: &str, rows: &[&Row], view: &View) {
    let shown = rows.len().min(usize::from(area.height).saturating_sub(2));
    let title = if shown < rows.len() { format!("{title} ({shown} of {})", rows.len()) } else { title.to_owned() };
    let mut widths = NUMBER_WIDTHS;
    if view.totals {
        widths[0] = TOTAL_WIDTH;
    }
    let label_width = area.width.saturating_sub(widths.iter().map(|width| width + 1).sum());
    let line = |label: &str, numbers: [String; 4]| {
        let numbers = numbers.map(|number| Cell::from(Line::raw(number).right_aligned()));
        widgets::Row::new([Cell::from(shortened(&text::escape(label), label_width.into()))].into_iter().chain(numbers))
    };
    let mut headers = headers(view.totals).map(str::to_owned);
    headers[view.sort as usize].insert(0, '*');
    let widths = [Constraint::Fill(1)].into_iter().chain(widths.map(Constraint::Length));
    let table = Table::new(rows[..shown].iter().map(|row| line(&row.label, row.cells(view.totals))), widths);
    frame.render_widget(table.header(line(&title, headers).style(Style::new().reversed())), area);
}

/// Marks the cut, so that part of a name or a process ID is not taken for all of it.
fn shortened(label: &str, columns: usize) -> String {
    if text::width(label) <= columns {
        return label.to_owned();
    }
    let fits = label.char_indices().take_while(|(end, _)| text::width(&label[..*end]) < columns);
    format!("{}…", &label[..fits.last().map_or(0, |(end, _)| end)])
}

#[cfg(test)]
mod tests {
    use ratatui::Terminal;
    use ratatui::backend::TestBackend;

    use super::super::report::tests::{report, sample};
    use super::*;

    fn lines(width: u16, height: u16) -> Vec<String> {
        let report = report(&sample(0, &[]), &sample(1000, &(1..=300).collect::<Vec<_>>()));
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| draw(frame, &report, &View { sort: Sort::Ops, totals: false, only: None })).unwrap();
        let cells = terminal.backend().buffer().content();
        cells.chunks(width.into()).map(|line| line.iter().map(|cell| cell.symbol()).collect()).collect()
    }

    #[test]
    fn all_lists_fit_80_by_24_with_the_busiest_rows_first() {
        let lines = lines(80, 24);
        let after = |title: &str| &lines[lines.iter().position(|line| line.starts_with(title)).unwrap() + 1];
        assert!(after("CLIENT (5 of 300)").starts_with(r"laptop 10.0.0.1 job 299 \u{1b}[2J"), "{lines:#?}");
        assert!(after("CLIENT").ends_with("x…     300  300 MiB      0 B  1.50 ms"), "{lines:#?}");
        assert!(after("NODE ").starts_with("nn1 1.2.3 leader") && after("DIRECTORY").starts_with("/d299 "));
        assert!(lines[23].starts_with("q quit"));
    }

    #[test]
    fn a_tiny_terminal_is_drawn_without_a_panic() {
        for (width, height) in [(1, 1), (20, 3), (40, 8)] {
            assert_eq!(lines(width, height).len(), usize::from(height));
        }
    }
}
