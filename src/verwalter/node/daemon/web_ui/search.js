// The syntax of the filter fields: words and "quoted phrases", all of which must occur, in any case.

/** Returns a function that tests a text. A phrase works before its closing quote has been typed. */
export function textFilter(query) {
  const terms = [...query.toLowerCase().matchAll(/"([^"]*)"?|\S+/g)].map(([word, phrase]) => phrase ?? word);
  return text => {
    const lowerCase = text.toLowerCase();
    return terms.every(term => lowerCase.includes(term));
  };
}
