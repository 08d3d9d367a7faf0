// Draws a page's Mermaid blocks in the current colour scheme. Mermaid is loaded as a classic script,
// because browsers do not load modules for a page that is opened from disk.
(() => {
  const blocks = [...document.querySelectorAll(".highlight-mermaid")];
  if (!blocks.length) return;
  const sources = blocks.map((block) => block.querySelector("pre").textContent);
  const prefersDark = matchMedia("(prefers-color-scheme: dark)");
  let drawn = 0;

  async function draw() {
    const { theme } = document.body.dataset;
    const dark = theme === "dark" || (theme === "auto" && prefersDark.matches);
    mermaid.initialize({
      startOnLoad: false,
      look: "classic",
      theme: dark ? "dark" : "neutral",
      flowchart: { nodeSpacing: 14, padding: 6 },
    });
    for (const [index, block] of blocks.entries()) {
      block.innerHTML = (await mermaid.render(`diagram-${drawn++}`, sources[index])).svg;
    }
  }

  const script = document.createElement("script");
  script.src = new URL("mermaid.tiny.js", document.currentScript.src);
  script.onload = () => {
    draw();
    prefersDark.addEventListener("change", draw);
    new MutationObserver(draw).observe(document.body, { attributeFilter: ["data-theme"] });
  };
  document.head.append(script);
})();
