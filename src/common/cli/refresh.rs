//! Output that refreshes on a terminal, like that of `top`.

use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::time::Duration;

use sys::tty;

use super::output::{print, redraw, stdout_error};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Redraws the output of `render` until the user interrupts the program. Prints it once if `is_once` is set or
/// stdout is not a terminal.
pub fn print_or_refresh<E>(
    is_once: bool,
    to_error: fn(String) -> E,
    mut render: impl FnMut() -> Result<String, E>,
) -> Result<(), E> {
    let write_error = |error| to_error(stdout_error(error));
    if is_once || !io::stdout().is_terminal() {
        return print(&render()?).map_err(write_error);
    }
    loop {
        let text = render()?;
        let (width, height) = terminal_size();
        redraw(&fit_to_screen(&text, width, height)).map_err(write_error)?;
        std::thread::sleep(REFRESH_INTERVAL);
    }
}

/// Returns the width and height of the terminal.
pub fn terminal_size() -> (usize, usize) {
    tty::size(io::stdout().as_fd()).map_or((100, 30), |(width, height)| {
        (usize::from(width).max(40), usize::from(height).max(10))
    })
}

/// Omits the lines that would scroll the first ones off the screen. The cursor occupies the last row.
fn fit_to_screen(text: &str, width: usize, height: usize) -> String {
    let rows = |line: &str| line.chars().count().div_ceil(width).max(1);
    if text.lines().map(rows).sum::<usize>() < height {
        return text.into();
    }
    let mut used_rows = 0;
    let visible = Vec::from_iter(text.lines().take_while(|line| {
        used_rows += rows(line);
        used_rows + 1 < height
    }));
    let omitted = text.lines().count() - visible.len();
    format!("{}\n({omitted} more lines; pipe to `less`)\n", visible.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrapped_lines_count_towards_the_height() {
        let text = "123456\nb\nc\nd\n";
        assert_eq!(fit_to_screen(text, 6, 5), text);
        assert_eq!(
            fit_to_screen(text, 5, 5),
            "123456\nb\n(2 more lines; pipe to `less`)\n"
        );
    }
}
