// Keeps the choices of a view in the URL's query, so that reloading, the Back button and a shared link show the same view.

export const urlParameter = name => new URLSearchParams(location.search).get(name) ?? "";

/** Sets the parameters in `changes`, removes those with an empty value, and keeps all others. */
export function setUrlParameters(changes) {
  const url = new URL(location.href);
  for (const [name, value] of Object.entries(changes)) {
    if (value) url.searchParams.set(name, value);
    else url.searchParams.delete(name);
  }
  history.replaceState(null, "", url);
}
