// The schedule clock. Draws the page's table of upcoming jobs as a timeline, and redraws it after every refresh.
(() => {
  const { $, set, put, long } = drawing
  const svg = $("line")
  const STEP = 17
  const DELAYS = [10, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400]
  const zooms = [...document.getElementsByName("zoom")]
  // `real` is the server's time, and `now` is the time at the draggable handle.
  // A row's `unlisted` (upcoming) and `undrawn` (pending) jobs are counted, but have no marks.
  let real, end, now, from, span, step, chosen, left, rows = [], marks = []

  const offset = (t) => new Date(t).getTimezoneOffset() * 6e4
  const utc = (t) => new Date(t).toISOString().slice(11, 19)
  const clock = (t) => utc(t - offset(t))
  const date = (t) => new Date(t).toDateString()
  const day = (t) => clock(t) + (date(t) == date(real) ? "" : date(t) == date(end) ? " tomorrow" : " on " + date(t))
  const both = (t) => day(t) + (offset(t) ? ` (${utc(t)} UTC)` : "")
  const number = (n) => n.toLocaleString("en")
  const short = new Intl.NumberFormat("en", { notation: "compact" }).format
  const say = (id, text) => { if ($(id).textContent != text) $(id).textContent = text }

  const back = put(svg, "g", {}), front = put(svg, "g", {})
  function read() {
    if (!$("marks")) return
    if (!svg.isConnected) return location.reload() // an error page had replaced the drawing
    const old = new Map(marks.map((m) => [m.key, m])), stacks = {}, time = +$("marks").dataset.now
    if (now == real) now = time
    real = time
    end = real + 864e5
    let queue
    rows = [...$("rows").children].map((el) => {
      const { unlisted, undrawn, next, bounded } = el.dataset
      const row = { el, unlisted: JSON.parse(unlisted), undrawn: +undrawn || 0, next: +next, bounded: bounded == "" }
      return Object.assign(row, { queue: queue = el.matches(".queue") ? row : queue })
    })
    marks = [...$("marks").tBodies[0].rows].map((tr) => {
      const { row, at, rank, kind, lane, score } = tr.dataset, [job, what, , , by, id] = [...tr.cells].map((cell) => cell.textContent)
      const link = tr.querySelector("a")?.href, key = link || row + at
      const mark = old.get(key) || { key, el: put(front, "rect", { display: "none", width: 12, height: 12, rx: link ? 6 : 2 }) }
      old.delete(key)
      mark.el.onpointerenter = mark.el.onclick = () => { chosen = mark; draw() }
      const second = row + Math.floor(at / 1e3), nth = stacks[second] = (stacks[second] ?? -1) + 1
      return Object.assign(mark, { row: rows.find((r) => r.el.id == row), at: +at, rank: +rank, nth: Math.min(nth, 2), kind, what, lane, job, score, by, id, link })
    })
    for (const m of marks) m.gap = m.link ? Infinity : Math.min(...marks.map((o) => o.row == m.row && o != m ? Math.abs(o.at - m.at) : Infinity))
    old.forEach((m) => m.el.remove())
    if (!marks.includes(chosen)) chosen = null
  }

  // Estimate how many unlisted jobs are due by t, assuming they are evenly spread over their time span
  const share = (u, t) => !u.count || t < u.from_ms ? 0 : t >= u.until_ms ? u.count : 1 + Math.floor((u.count - 1) * (t - u.from_ms) / (u.until_ms - u.from_ms))
  const dueBy = (t, some) => some.reduce((n, u) => n + share(u, t), 0)
  const adding = (some) => some.flatMap((r) => r.bounded ? [] : r.unlisted)
  const notDrawn = (some) => some.reduce((n, r) => n + r.undrawn, dueBy(now, adding(some)))

  const grip = put(svg, "g", { class: "grip", role: "slider", tabindex: 0, "aria-label": "now", "aria-valuemin": 0, "aria-valuemax": 1440 })
  const stem = put(grip, "path", { class: "line" })
  const pill = put(grip, "g", {})
  put(pill, "rect", { class: "halo", x: -44, y: -10, width: 88, height: 42 })
  put(pill, "rect", { class: "now", x: -42, width: 84, height: 22, rx: 11 })
  const flag = put(pill, "text", { class: "flag", y: 15.5 })

  function draw() {
    if (!svg.clientWidth) return
    // On a phone, each row's label is above its track instead of beside it
    const w = svg.clientWidth, names = $("rows"), beside = names.offsetWidth < w
    left = beside ? names.offsetWidth + 16 : 0
    const x = (t) => left + (t - from) / span * (w - left), here = x(now)
    // A run that is overdue has not been created yet, so it is not pending now
    const waiting = marks.filter((m) => m.at <= now && m.kind != "maybe" && (m.link || now > real)).sort((a, b) => a.rank - b.rank)
    const came = marks.filter((m) => m.at > real && m.at <= now && m.kind != "maybe"), gone = now - real
    const unlisted = adding(rows), hidden = notDrawn(rows), total = waiting.length + hidden
    // Pending jobs are only drawn as a waiting line if a single queue is shown
    const queues = rows.filter((r) => r.queue == r), lined = queues.length == 1
    const fresh = names.offsetHeight + (beside ? 8 : 24), floor = $("pricing").open ? fresh + 20 : names.offsetHeight
    const pending = floor + 14, start = left || 96, columns = Math.floor((w - start) / STEP), lines = Math.ceil(waiting.length / columns)
    for (const r of rows) Object.assign(r, { top: r.el.offsetTop, y: r.el.offsetTop + r.el.offsetHeight - 20 })
    set(svg, { height: lined ? pending + Math.max(2, lines + !!hidden) * STEP : floor })

    // The ruler and the tracks
    back.replaceChildren()
    const tick = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].find((m) => m == 720 || m * 6e4 / span * (w - left) > 52) * 6e4
    const middle = Math.min(Math.max(here, 42), w - 42)
    for (let t = Math.ceil((from - offset(from)) / tick) * tick + offset(from); x(t) < w - 14; t += tick) {
      put(back, "path", { class: "grid", d: `M${x(t)} 28V${floor}` })
      if (Math.abs(x(t) - middle) > 60 && x(t) > 14) put(back, "text", { x: x(t), y: 15, "text-anchor": "middle" }, clock(t).slice(0, 5))
    }
    put(back, "path", { class: "band", d: `M${Math.max(left, x(real))} 28H${here}V${floor}H${Math.max(left, x(real))}` })
    const remark = (at, y, text) => put(back, "text", { x: at, y: y + 10, "text-anchor": "end" }, text)
    for (const r of rows) {
      const own = marks.filter((m) => m.row == r), rest = r.unlisted.filter((u) => u.until_ms > now)
      const first = Math.max(here, Math.min(...rest.map((u) => x(u.from_ms)))), last = Math.min(w, Math.max(...rest.map((u) => x(u.until_ms))))
      const next = own.find((m) => m.at > now)?.at ?? r.next
      if (first < w) {
        const more = dueBy(end, rest) - dueBy(now, rest), width = Math.max(12, last - first)
        put(back, "rect", { class: "bar", x: first, y: r.y - 2, width, height: 16, rx: 8 })
        remark(Math.min(w - 8, first + Math.max(width - 8, 96)), r.y, `${more ? number(more) : "and"} more`)
      } else if (x(next) > w && !own.some((m) => x(m.at) > left && x(m.at) <= w)) remark(w, r.y, `in ${long(next - now)} ›`)
    }
    for (const q of queues) {
      const count = waiting.filter((m) => m.row.queue == q).length + notDrawn(rows.filter((r) => r.queue == q))
      q.el.lastChild.textContent = count ? `${short(count)} pending` : ""
      put(back, "path", { class: "grid", d: `M0 ${q.top}H${w}` })
    }
    put(back, "path", { class: "zero", d: `M0 ${floor}H${w}` })
    const label = (y, text, n = "") => put(put(back, "text", { x: 0, y: y + 10 }, text + " "), "tspan", { class: "strong" }, n)
    if (lined) label(pending, "Pending", short(total))
    if (lined && hidden) put(back, "text", { x: start, y: pending + 10 + lines * STEP }, `${number(hidden)} not shown`)

    // The marks. Each is drawn on its track until it is due, and then in the waiting line, in claim order
    const told = chosen || came.at(-1) || marks.find((m) => m.at > now)
    for (const m of marks) {
      const i = lined ? waiting.indexOf(m) : -1, p = x(m.at), y = m.row.y + [0, -4, 4][m.nth]
      // Draw the runs of a frequent schedule thinner, so that they don't overlap
      const width = i < 0 ? Math.min(12, Math.max(1.5, m.gap / span * (w - left) - 3)) : 12
      const spot = i < 0 ? { x: p - width / 2, y } : { x: start + i % columns * STEP, y: pending + Math.floor(i / columns) * STEP }
      if (i >= 0 && m.at > real && p > left) {
        put(back, "circle", { class: "part", cx: p, cy: y + 6, r: 1.5 })
        if (m == told) put(back, "path", { class: "thin", d: `M${p} ${y + 6}L${spot.x + 6} ${spot.y}` })
      }
      const style = `mark ${m.kind == "job" ? "" : m.kind} ${came.includes(m) ? "due" : ""} ${m == told ? "told" : ""}`
      set(m.el, { ...spot, width, class: style, display: i < 0 && (p > w || p < left) ? "none" : "inline" })
    }
    $("which").textContent = chosen ? "Selected job" : came.length ? "Last job due" : "Next job due"
    const place = told?.lane ? "waiting for its lane’s turn" : !lined ? "pending by then"
      : `number ${waiting.filter((m) => !m.lane).indexOf(told) + 1} in line` + (hidden || waiting.some((m) => m.lane) ? " or later" : "")
    const facts = told ? { ...told, due: `${both(told.at)}, ${told.kind == "maybe" ? told.what.replace("run,", "only") : told.at > now ? "in " + long(told.at - now) : place}` } : { job: "Nothing in the next 24 hours" }
    for (const k of ["job", "due", "score", "by", "id"]) say("mark-" + k, facts[k] ?? "–")
    if (facts.link) $("mark-id").href = facts.link
    else $("mark-id").removeAttribute("href")

    // The draggable handle and the summary text
    const begun = unlisted.filter((u) => u.from_ms <= now)
    const roughly = begun.some((u) => !u.count) ? "at least " : begun.some((u) => u.from_ms < now && now < u.until_ms) ? "about " : ""
    const due = number(came.length + dueBy(now, unlisted) - dueBy(real, unlisted))
    const sum = (gone ? `By ${day(now)}, in ${long(gone)}: ${roughly}${due} more due, ` : "Now: " + roughly) + `${number(total)} pending`
    set(stem, { d: `M${here} 22V${floor}` })
    set(pill, { transform: `translate(${middle})` })
    set(grip, { "aria-valuenow": Math.round(gone / 6e4), "aria-valuetext": sum })
    flag.textContent = `‹ ${clock(now)} ›`
    say("told", sum)

    // The example of a new job: after() counts from the server's clock, and at() from the caller's
    const delay = DELAYS[$("delay").value] * 1000, off = $("off").value * 6e4
    const good = now + delay, other = Math.max(now, good + off), gap = other - good
    const says = { delay: long(delay), off: off ? `${long(Math.abs(off))} ${off > 0 ? "fast" : "slow"}` : "right" }
    for (const id in says) { $(id + "-says").textContent = says[id]; set($(id), { "aria-valuetext": says[id] }) }
    say("good", both(good))
    say("other", both(other))
    $("gap").textContent = gap ? `${long(Math.abs(gap))} too ${gap > 0 ? "late" : "early"}` : ""
    if (!$("pricing").open) return
    label(beside ? fresh : fresh - 18, "A new job")
    const [a, b] = [good, other].map((t) => Math.min(x(t), w + 6)), cy = fresh + 6
    put(back, "path", { class: "thin", d: `M${a} ${cy}H${b}` })
    put(back, "circle", { class: "guess", cx: b, cy, r: 5 })
    put(back, "circle", { class: "now", cx: a, cy, r: 6 })
  }

  // Moving the handle and zooming
  function go(t, picked) {
    now = Math.min(Math.max(t, real), end)
    from = Math.max(real - span * .04, Math.min(from, now - span * .04), now - span * .96)
    chosen = picked
    draw()
  }
  function zoom(by) {
    const i = zooms.findIndex((z) => z.checked) + by, z = zooms[i]
    if (!z) return
    z.checked = true
    span = z.value * 1000
    step = [1e4, 6e4, 3e5, 9e5][i]
    from = real
    go(now)
  }
  const pull = (e) => {
    const box = svg.getBoundingClientRect()
    go(Math.round((from + (e.clientX - box.left - left) / (box.width - left) * span) / step) * step)
  }
  svg.onpointerdown = (e) => {
    if (!grip.contains(e.target) && (e.pointerType == "touch" || e.target.matches(".mark"))) return
    e.preventDefault()
    svg.setPointerCapture(e.pointerId)
    grip.focus({ preventScroll: true, focusVisible: false })
    pull(e)
    svg.onpointermove = pull
  }
  grip.ontouchstart = (e) => e.preventDefault()
  svg.onlostpointercapture = () => { svg.onpointermove = null }
  svg.onwheel = (e) => { if (e.ctrlKey) { e.preventDefault(); zoom(Math.sign(e.deltaY)) } }
  grip.onkeydown = (e) => {
    const more = (Math.floor(now / step) + 1) * step, less = (Math.ceil(now / step) - 1) * step
    const to = { ArrowRight: more, ArrowUp: more, ArrowLeft: less, ArrowDown: less, Home: real, End: end,
      PageUp: marks.find((m) => m.at > now)?.at ?? end, PageDown: marks.findLast((m) => m.at < now)?.at ?? real }[e.key]
    if (to) go(to)
    else if (e.key == "+" || e.key == "-") zoom(e.key == "+" ? -1 : 1)
    else return
    e.preventDefault()
  }
  zooms.forEach((z) => { z.onchange = () => zoom(0) })
  $("delay").oninput = $("off").oninput = $("pricing").ontoggle = draw
  document.addEventListener("refreshed", () => { read(); go(now, chosen) })
  read()
  zoom(0)
  new ResizeObserver(() => requestAnimationFrame(draw)).observe(svg)
})()
