// Tabs that show one panel at a time. The URL's fragment selects the tab, so links, reloading and the Back button work.
import { el, show } from "./live.js";

export class Tabs {
  bar = el("nav", { class: "tabs" });
  /** The element of each tab by title. Its ID is the title in lower case. */
  panels;
  /** The title of the visible tab. */
  current;
  #aliases;

  /** `aliases` has the tab's title for each further fragment. An unknown fragment selects the first tab. */
  constructor(titles, aliases, onChange) {
    this.panels = Object.fromEntries(titles.map(title => [title, el("div", { id: title.toLowerCase(), class: "panel" })]));
    this.#aliases = new Map(Object.entries(aliases));
    this.#select();
    // Unlike `hashchange`, this event also fires if the Back button changes the query.
    addEventListener("popstate", () => {
      this.#select();
      onChange();
    });
  }

  #select() {
    const titles = Object.keys(this.panels), fragment = location.hash.slice(1);
    this.current = titles.find(title => this.panels[title].id === fragment) ?? this.#aliases.get(fragment) ?? titles[0];
    for (const title of titles) this.panels[title].hidden = title !== this.current;
    show(this.bar, titles.map(title => el("a", { href: `#${this.panels[title].id}`, "aria-current": title === this.current && "page" }, title)));
  }
}
