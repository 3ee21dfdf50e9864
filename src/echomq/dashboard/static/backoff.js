// The backoff curve. Dragging the base, the cap or the last attempt updates the curve and the Python snippet.
(() => {
  const { $, set, put, long } = drawing
  const svg = $("plot"), TOP = 40, FLOOR = 262, LEFT = 56, LOW = 100, HIGH = 864e5
  if (!svg) return
  const NICE = [100, 200, 500, 1e3, 2e3, 5e3, 1e4, 15e3, 3e4, 6e4, 12e4, 3e5, 6e5, 9e5, 18e5, 36e5, 72e5, 144e5, 216e5, 432e5, 864e5]
  // `own` is the code of a custom policy, whose delays are `waits`. `most` is the number of attempts that fit on the axis.
  const it = JSON.parse($("curve").dataset.curve), most = Math.min(100, Math.ceil(it.tries / 25) * 25)
  const mostTries = Math.max(most, it.tries), caption = $("whose").textContent
  let ownLine

  const wait = (n) => it.own ? it.waits[Math.min(n, it.waits.length) - 1] : it.kind == "fixed" ? it.base : Math.min(it.cap, it.base * 2 ** (n - 1))
  const python = (ms) => {
    const [unit, size] = [["hours", 36e5], ["minutes", 6e4], ["seconds", 1e3], ["milliseconds", 1]].find(([, size]) => ms % size == 0)
    return `timedelta(${unit}=${ms / size})`
  }

  const width = () => svg.clientWidth
  const x = (n) => LEFT + (Math.min(n, most) - .5) / most * (width() - LEFT)
  const y = (ms) => FLOOR - Math.log(Math.min(Math.max(ms, LOW), HIGH) / LOW) / Math.log(HIGH / LOW) * (FLOOR - TOP)
  const nearest = (ms) => NICE.reduce((a, b) => (Math.abs(Math.log(b / ms)) < Math.abs(Math.log(a / ms)) ? b : a))

  const back = put(svg, "g", {})
  const grips = {}
  const change = {
    base(v) { it.base = v; it.cap = Math.max(it.cap, v) },
    cap(v) { it.cap = v; it.base = Math.min(it.base, v) },
    tries(v) { it.tries = Math.min(mostTries, Math.max(1, Math.round(v))) },
  }
  for (const [name, label] of [["tries", "attempts"], ["cap", "cap"], ["base", "base"]]) {
    const g = grips[name] = put(svg, "g", { class: name == "tries" ? "grip" : "grip up", role: "slider", tabindex: 0, "aria-label": label,
      "aria-valuemin": name == "tries" ? 1 : 0 })
    put(g, "circle", { class: "halo", r: 20 })
    put(g, "circle", { class: "now", r: 8 })
    put(g, "text", { class: "strong", y: name == "tries" ? -14 : 4 })
    const point = (e) => {
      const box = svg.getBoundingClientRect(), up = (FLOOR - (e.clientY - box.top)) / (FLOOR - TOP)
      change[name](name == "tries" ? (e.clientX - box.left - LEFT) / (box.width - LEFT) * most + .5 : nearest(LOW * (HIGH / LOW) ** up))
      draw()
    }
    g.onpointerdown = (e) => { g.setPointerCapture(e.pointerId); g.focus({ preventScroll: true, focusVisible: false }); e.preventDefault(); g.onpointermove = point }
    g.ontouchstart = (e) => e.preventDefault()
    g.onlostpointercapture = () => { g.onpointermove = null }
    g.onkeydown = (e) => {
      const by = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1, PageUp: 3, PageDown: -3, Home: -99, End: 99 }[e.key]
      if (!by) return
      e.preventDefault()
      if (name == "tries") change.tries(Math.abs(by) == 99 ? by * Infinity : it.tries + by)
      else {
        const further = by > 0 ? NICE.filter((ms) => ms > it[name]) : NICE.filter((ms) => ms < it[name]).reverse()
        change[name](further.slice(0, Math.abs(by)).at(-1) ?? it[name])
      }
      draw()
    }
  }

  function draw() {
    const w = width(), waits = Array.from({ length: Math.min(it.tries, most) - 1 }, (_, i) => wait(i + 1))
    const all = it.own ? it.waits.slice(0, it.tries - 1) : waits
    const sum = all.reduce((a, b) => a + b, 0) + (it.tries - 1 - all.length) * wait(all.length + 1)
    back.replaceChildren()
    for (const ms of [1e3, 1e4, 6e4, 6e5, 36e5, 864e5]) {
      put(back, "path", { class: "grid", d: `M${LEFT} ${y(ms)}H${w}` })
      put(back, "text", { x: 0, y: y(ms) + 4 }, long(ms))
    }
    put(back, "path", { class: "zero", d: `M${LEFT} ${FLOOR}H${w}` })
    put(back, "text", { x: 0, y: FLOOR + 17 }, "attempt")
    for (const n of [1, ...[1, 2, 3, 4, 5].map((i) => i * most / 5)]) put(back, "text", { x: x(n), y: FLOOR + 17, "text-anchor": "middle" }, n)

    // The curve. With jitter, any delay below it is equally likely, so that area is shaded
    const line = waits.map((ms, i) => `${x(i + 1)} ${y(ms)}`).join("L")
    if (line) {
      if (it.jitter) put(back, "path", { class: "band", d: `M${x(1)} ${FLOOR}L${line}L${x(waits.length)} ${FLOOR}Z` })
      put(back, "path", { class: "line", d: "M" + line })
      if (it.jitter && x(waits.length) - x(1) > 260) put(back, "text", { x: x(waits.length) - 8, y: FLOOR - 10, "text-anchor": "end" }, "a random delay up to the line")
      waits.forEach((ms, i) => put(back, "circle", { class: "now", cx: x(i + 1), cy: y(ms), r: 3 }))
    }
    put(back, "path", { class: "thin", d: `M${x(it.tries)} ${TOP - 16}V${FLOOR}` + (it.own || it.kind == "fixed" ? "" : `M${x(1)} ${y(it.cap)}H${w - 10}`) })

    // The same attempts again, on a linear time axis
    const at = waits.reduce((all, ms) => [...all, all[all.length - 1] + ms], [0]), on = (ms) => 6 + ms / (sum || 1) * (w - 12)
    put(back, "path", { class: "zero", d: `M0 312H${w}` })
    at.forEach((ms, i) => put(back, "circle", { class: i == it.tries - 1 ? "last" : "now", cx: on(ms), cy: 312, r: 5 }))
    put(back, "text", { x: 0, y: 334 }, "first attempt")
    put(back, "text", { x: w, y: 334, "text-anchor": "end" }, `gives up after ${long(sum)}`)

    const places = { base: [x(1), y(it.base), (it.kind == "fixed" ? "delay " : "base ") + long(it.base)], cap: [w - 10, y(it.cap), "cap " + long(it.cap)], tries: [x(it.tries), TOP - 16, it.tries + (it.tries == 1 ? " attempt" : " attempts")] }
    for (const name in places) {
      const [px, py, says] = places[name], text = grips[name].lastChild, right = px > w / 2
      set(grips[name], { transform: `translate(${px} ${py})`, "aria-valuenow": it[name], "aria-valuetext": says,
        "aria-valuemax": Math.max(it[name], name == "tries" ? mostTries : HIGH),
        display: it.own || (name == "cap" && it.kind == "fixed") ? "none" : "inline" })
      text.textContent = says
      set(text, name == "tries" ? { "text-anchor": px > w - 40 ? "end" : "middle" } : { x: right ? -14 : 14, y: right ? -12 : 20, "text-anchor": right ? "end" : "start" })
    }

    const inner = it.kind == "fixed" ? `Fixed(${python(it.base)})` : `Exponential(${python(it.base)}, ${python(it.cap)})`
    const code = $("code").textContent = `max_attempts=${it.tries}, backoff=${it.own ? it.own[+it.jitter] : it.jitter ? `Jitter(${inner})` : inner}`
    $("whose").style.minHeight ||= $("whose").offsetHeight + "px" // a shorter text must not shift the drawing
    $("whose").textContent = code == (ownLine ??= code) ? caption : "The curve shows the settings that you have chosen. This does not affect any job."
    $("sum").textContent = it.tries == 1 ? "Gives up at once" : `Gives up after ${it.own && it.is_estimate ? "about " : ""}${long(sum)}` +
      (it.jitter ? ` at most, ${long(sum / 2)} on average` : "")
    for (const radio of document.getElementsByName("kind")) radio.checked = !it.own && radio.value == it.kind
    $("jitter").checked = it.jitter
    $("tries").tBodies[0].replaceChildren(...at.map((ms, i) => {
      const tr = document.createElement("tr")
      for (const text of [i + 1, i < it.tries - 1 ? (it.jitter ? "up to " : "") + long(wait(i + 1)) : "gives up", long(ms)]) tr.insertCell().textContent = text
      tr.cells[1].className = tr.cells[2].className = "n"
      return tr
    }))
  }

  for (const radio of document.getElementsByName("kind")) radio.onchange = () => { it.kind = radio.value; it.base ||= LOW; it.own = null; draw() }
  $("jitter").onchange = (e) => { it.jitter = e.target.checked; draw() }
  $("copy").onclick = async () => {
    getSelection().selectAllChildren($("code"))
    // The clipboard API is only available over HTTPS and on localhost
    const copied = await navigator.clipboard?.writeText($("code").textContent).then(() => true, () => false)
    $("copy").textContent = copied ? "Copied" : "Selected"
    setTimeout(() => { $("copy").textContent = "Copy" }, 1500)
  }
  for (const el of $("curve").querySelectorAll("[hidden]")) el.hidden = false
  draw()
  new ResizeObserver(draw).observe(svg)
})()
