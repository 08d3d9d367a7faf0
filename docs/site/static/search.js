// Adjusts Sphinx's search. This script is deferred, so it runs before the first query.

// Excerpts are fetched from each page, which browsers forbid for a site that is opened from disk.
if (location.protocol === "file:") DOCUMENTATION_OPTIONS.SHOW_SEARCH_SUMMARY = false;

// Rank a heading that contains the whole query above pages that merely contain its words.
if (window.Scorer) {
  Scorer.score = (result) => {
    const [score, , kind] = result.slice(4);
    return kind === "title" ? score + 10 : score;
  };
}
