// Runs in the browser for test_layout.py. Returns the layout and contrast problems of the current view.
async () => {
  // A resize is reported in the next frame, and schedules a redraw.
  await new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve)));
  const problems = new Set();
  const root = document.documentElement;
  if (root.scrollWidth > root.clientWidth) problems.add(`the page is ${root.scrollWidth} px wide`);

  // A canvas resolves any colour syntax, and blends translucent colours.
  const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
  const luminance = (layers) => {
    for (const colour of layers) {
      canvas.fillStyle = colour;
      canvas.fillRect(0, 0, 1, 1);
    }
    const linear = (value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = [...canvas.getImageData(0, 0, 1, 1).data].map((each) => linear(each / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const backgrounds = (element) => (element ? [...backgrounds(element.parentElement), getComputedStyle(element).backgroundColor] : []);
  const contrast = (element) => {
    const style = getComputedStyle(element);
    const behind = backgrounds(element);
    const pair = [luminance(behind), luminance([...behind, element instanceof SVGElement ? style.fill : style.color])];
    return (Math.max(...pair) + 0.05) / (Math.min(...pair) + 0.05);
  };

  const isWrapped = (node, start, end) => {
    const range = new Range();
    range.setStart(node, start);
    range.setEnd(node, end);
    return new Set([...range.getClientRects()].map((each) => each.top)).size > 1;
  };

  const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let node; (node = texts.nextNode()); ) {
    const element = node.parentElement;
    if (!node.data.trim() || !element.checkVisibility()) continue;
    const ratio = contrast(element);
    if (ratio < 4.5) problems.add(`"${node.data}" has a contrast of ${ratio.toFixed(1)}`); // WCAG level AA
    if (element.closest("pre")) continue;
    for (const { 0: word, index } of node.data.matchAll(/\b[a-z]{2,20}\b/gi)) {
      if (isWrapped(node, index, index + word.length)) problems.add(`"${word}" is broken across lines`);
    }
  }
  return [...problems];
}
