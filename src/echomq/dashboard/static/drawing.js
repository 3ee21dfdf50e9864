// Drawing helpers that the schedule clock and the backoff curve share.
const drawing = {
  $: (id) => document.getElementById(id),
  set(el, attrs) { for (const k in attrs) el.setAttribute(k, attrs[k]) },
  put(parent, name, attrs, text = "") {
    const el = document.createElementNS(parent.namespaceURI, name)
    drawing.set(el, attrs)
    el.textContent = text
    return parent.appendChild(el)
  },
  // Format a duration with its two largest units, like format_duration in Python
  long(ms) {
    if (ms < 1e3) return Math.round(ms) + "ms"
    if (ms < 1e4) return Math.floor(ms / 100) / 10 + "s"
    const counts = [ms / 864e5, ms / 36e5 % 24, ms / 6e4 % 60, ms / 1e3 % 60].map(Math.floor), i = counts.findIndex(Boolean)
    return counts[i] + "dhms"[i] + (counts[i + 1] ? ` ${counts[i + 1]}${"dhms"[i + 1]}` : "")
  },
}
