// The search page. MiniSearch ranks the SECTIONS from search_index.py, and each page is listed once,
// with its best section. `Stemmer` and `stopwords` come from Sphinx's language_data.js.

const MAX_RESULTS = 20;
const EXCERPT_WORDS = 36;

// The main page of each use ranks first. Guides rank above pages that repeat their words for another purpose.
const PAGE_WEIGHTS = [
  [/^docs\/(testing\/test-kit|embedding\/broker|server\/running)$/, 1.2],
  [/^docs\/(index|changelog|upgrading|benchmarks)/, 0.5],
  [/^docs\/(maintainers|design\/|development|style|reference\/(log-format|trace-format|amqp-extensions))/, 0.5],
  [/^docs\/reference\/(api\/|kombu-names|.*-coverage)/, 0.5],
  [/^(examples\/|docs\/reference\/)/, 0.8],
];

// Common alternatives to the manual's terms. They apply to both the query and the text.
const SYNONYMS = {
  acknowledge: "ack",
  acknowledgement: "ack",
  async: "asyncio",
  auth: "login",
  authentication: "login",
  config: "configuration",
  dashboard: "web ui",
  dlq: "dead letter queue",
  dlx: "dead letter exchange",
  max: "maximum",
  mongo: "mongodb",
  postgres: "postgresql",
  ssl: "tls",
  vhost: "virtual host",
};

const stemmer = new Stemmer();
const stem = (word) => stemmer.stemWord(word);
const synonyms = new Map(Object.entries(SYNONYMS).map(([word, text]) => [stem(word), text.split(" ").map(stem)]));
const termCache = new Map();

const tokenize = (text) => text.toLowerCase().match(/[\p{L}\p{N}]+(?:[_-][\p{L}\p{N}]+)*/gu) ?? [];

// Returns the search terms of a token. A name such as `x-message-ttl` matches as a whole and by its parts.
function termsOf(token) {
  if (!termCache.has(token)) {
    const parts = token.split(/[_-]/);
    const stems = parts.filter((part) => !stopwords.has(part)).map(stem);
    const terms = stems.flatMap((each) => synonyms.get(each) ?? each);
    termCache.set(token, parts.length > 1 ? [parts.join("_"), ...terms] : terms);
  }
  return termCache.get(token);
}

function buildIndex() {
  const index = new MiniSearch({ fields: ["title", "heading", "text"], tokenize, processTerm: termsOf });
  index.addAll(SECTIONS.map((section, id) => ({ ...section, id })));
  return index;
}

// Returns the best section of each matching page, in descending order of relevance.
function search(index, query) {
  const isUnknown = (term) => !index.search(term, { processTerm: (same) => same }).length;
  const matches = index.search(query, {
    boost: { heading: 2 },
    boostTerm: (term) => (term.includes("_") ? 4 : 1), // a whole name counts more than its common parts
    boostDocument: (id) => PAGE_WEIGHTS.find(([pages]) => pages.test(SECTIONS[id].page))?.[1] ?? 1,
    prefix: isUnknown,
    fuzzy: (term) => term.length > 4 && isUnknown(term) && 0.2,
  });
  const best = new Map();
  for (const { id, terms } of matches) {
    if (!best.has(SECTIONS[id].page)) best.set(SECTIONS[id].page, { ...SECTIONS[id], terms });
  }
  return [...best.values()].slice(0, MAX_RESULTS);
}

function element(tag, properties, ...children) {
  const created = Object.assign(document.createElement(tag), properties);
  created.append(...children);
  return created;
}

// Returns the passage with the most search terms, in which they are emphasised.
function excerpt({ text, terms }) {
  const words = text.split(" ");
  const found = words.map((word) => tokenize(word).flatMap(termsOf).filter((term) => terms.includes(term)));
  const count = (start) => new Set(found.slice(start, start + EXCERPT_WORDS).flat()).size;
  let start = 0;
  for (let next = 0; next < words.length; next += EXCERPT_WORDS / 2) {
    if (count(next) > count(start)) start = next;
  }
  const end = start + EXCERPT_WORDS;
  const shown = words.slice(start, end).flatMap((word, i) => [found[start + i].length ? element("b", {}, word) : word, " "]);
  return element("p", { className: "context" }, start ? "… " : "", ...shown, end < words.length ? "…" : "");
}

function listItem(result) {
  const { page, anchor, title, heading } = result;
  const label = heading === title ? title : `${title} › ${heading}`;
  return element("li", {}, element("a", { href: `${page}.html#${anchor}` }, label), excerpt(result));
}

function showResults(query) {
  for (const input of document.querySelectorAll("input[name=q]")) input.value = query;
  const results = query ? search(buildIndex(), query) : [];
  document.getElementById("search-results").append(...results.map(listItem));
  const status = results.length ? `Results for “${query}”:` : `No page matches “${query}”.`;
  document.getElementById("search-status").textContent = query ? status : "Type a question or a name into the search box.";
}

showResults(new URLSearchParams(location.search).get("q")?.trim() ?? "");
