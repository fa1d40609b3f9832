"""Draws docs/images/vagga.svg, what a terminal shows at a run of the guest book. In examples/guestbook, once its containers are built:

python3 ../../bats/fixtures/terminal.py ../picture.py
"""

import html
import itertools
import urllib.request

COLUMNS, LINES, WIDTH, HEIGHT = 130, 21, 8.4, 19
COLOURS = {"1": "#fff", "2": "#8b949e", "31": "#ff7b72", "32": "#7ee787", "33": "#e3b341", "34": "#79c0ff", "35": "#d2a8ff", "36": "#76e3ea"}


class Letter(str):
    """A sign in its colour."""


class Screen(Screen):  # noqa: F821 That of terminal.py, which runs this file and makes one.
    colour = None

    def plain(self, char):
        letter = Letter(char)
        letter.colour = self.colour
        super().plain(letter)

    def control(self, kind, text):
        if kind == "m":
            self.colour = next((COLOURS[part] for part in text.split(";") if part in COLOURS), None)
        super().control(kind, text)


def draw(cells):
    yield f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {COLUMNS * WIDTH + 32:.0f} {len(cells) * HEIGHT + 28}">'
    yield '<rect width="100%" height="100%" rx="8" fill="#0d1117"/>'
    yield f'<g font-family="ui-monospace, Menlo, Consolas, monospace" font-size="{WIDTH / 0.6:.0f}" fill="#e6edf3">'
    for row, line in enumerate(cells):
        column = 0
        for colour, letters in itertools.groupby(line, lambda letter: getattr(letter, "colour", None)):
            text = "".join(letters)
            if text.strip():
                start = column + len(text) - len(text.lstrip())
                shown = text.strip()
                fill = f' fill="{colour}"' if colour else ""
                yield (f'<text x="{16 + start * WIDTH:.1f}" y="{28 + row * HEIGHT}" textLength="{len(shown) * WIDTH:.1f}"{fill}'
                       f' xml:space="preserve">{html.escape(shown)}</text>')
            column += len(text)
    yield "</g>\n</svg>\n"


os.environ["PS1"] = "$ "
start("bash", "--norc", "--noprofile", "-i")
size(COLUMNS, LINES)
expect("$ ")
send("vagga\r")
expect("$ ")
send("vagga run\r")
on_screen(lambda lines: any(line.split()[:2] == ["app", "ready"] for line in lines), 60)
urllib.request.build_opener(urllib.request.ProxyHandler({})).open("http://127.0.0.1:8000/", timeout=5).read()
on_screen(lambda lines: any('"GET / ' in line for line in lines))
with open("../../docs/images/vagga.svg", "w") as file:
    file.write("\n".join(draw(state["screen"].cells)))
send("\x03")
expect("$ ")
send("exit\r")
end()
