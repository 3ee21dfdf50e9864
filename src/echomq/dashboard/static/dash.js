// Keeps a page up to date, and shows its times in the reader's zone. Every page also works without this script.
(() => {
  const EVERY_MS = 3000, SOON_MS = 700, PATIENCE_MS = 20000;
  const main = document.getElementById("main");
  let heard = new Date(), unfinished = document.querySelector("#reading, #searching");

  function localize(root) {
    for (const time of root.querySelectorAll("time[data-local]")) {
      const at = new Date(time.dateTime);
      if (!at.getTimezoneOffset()) continue;
      const day = at.toDateString() === new Date().toDateString() ? "" : at.toLocaleDateString("sv") + " ";
      const local = at.toLocaleTimeString("en-GB", { timeStyle: "long" });
      time.textContent = `${day}${local} (${at.toISOString().slice(11, 16)} UTC)`;
    }
  }

  // Preserve the reader's typed text, checked boxes and expanded sections across a refresh.
  const callbacks = {
    beforeNodeMorphed: (node) => !node.matches?.("form.filter, [data-keep]"),
    beforeAttributeUpdated: (name) => name !== "checked" && name !== "open",
  };
  // Any update can move rows, even one above their table. So the whole page waits while the reader is in a table.
  const busy = () => main.toggleAttribute("data-held", !!(main.querySelector("table:is(:hover, :focus-within), .pickable :checked") || String(getSelection())));

  async function refresh() {
    try {
      const answer = await fetch(location.href, { signal: AbortSignal.timeout(PATIENCE_MS) });
      const page = new DOMParser().parseFromString(await answer.text(), "text/html");
      const fresh = page.getElementById("main");
      if (!fresh?.querySelector("#notes")) throw new Error("not a page of the dashboard");
      heard = new Date();
      unfinished = page.querySelector("#reading, #searching, #placeholder");
      if (busy() || page.getElementById("placeholder")) return;
      localize(fresh);
      fresh.querySelector("#notes").prepend(...[...main.querySelectorAll(".said")].map((said) => said.cloneNode(true)));
      Idiomorph.morph(main, [...fresh.childNodes], { morphStyle: "innerHTML", callbacks });
      Idiomorph.morph(document.getElementById("places"), [...page.getElementById("places").childNodes], { morphStyle: "innerHTML" });
      document.dispatchEvent(new Event("refreshed"));
    } catch {
      if (busy() || document.getElementById("lost")) return;
      const note = Object.assign(document.createElement("p"), { id: "lost", className: "note" });
      note.textContent = `The dashboard has not responded since ${heard.toLocaleString()}. The numbers shown are from that time. If your login has ended, reload the page.`;
      document.getElementById("notes").append(note);
    }
  }

  async function tick() {
    // Keep polling a running search even in a hidden tab, or the server would abandon it.
    if (!document.hidden || unfinished?.id === "searching") await refresh();
    setTimeout(tick, unfinished ? SOON_MS : EVERY_MS);
  }

  // A page sends only one form, so that a double click acts once; dash.css keeps the second click from the next page.
  // An action on very many jobs can take a minute, so its button shows that the request is under way.
  let answered = false;
  document.addEventListener("submit", (event) => {
    const { target, submitter } = event;
    if (target.method !== "post" || !submitter) return;
    if (answered) return event.preventDefault();
    answered = true;
    const mark = (on) => ["data-working", "data-keep"].forEach((name) => submitter.toggleAttribute(name, on));
    const timer = setTimeout(mark, SOON_MS, true);
    const reset = () => { clearTimeout(timer); mark(false); answered = false; };
    addEventListener("pagehide", reset, { once: true });
    // The reader may stop the request. Only newer browsers report that, so in others go by the key that stops it.
    if (window.navigation) navigation.addEventListener("navigateerror", reset, { once: true });
    else addEventListener("keydown", ({ key }) => key === "Escape" && reset());
  });

  // A form with a wrong value is the answer to a POST. This makes Back and a reload fetch its address instead.
  if (location.pathname.match(/\/(ask|act)\/?$/)) history.replaceState(null, "", location.href);

  // Times are typed in the reader's zone, the same zone in which they are shown. If the address has times in another
  // zone, its filter shows them in UTC, so that they keep their meaning.
  const zone = main.querySelector("[name=tz]"), ownZone = Intl.DateTimeFormat().resolvedOptions().timeZone;
  if (zone && zone.value !== ownZone) {
    for (const [name, inUtc] of Object.entries(zone.dataset)) if (inUtc) zone.form[name].value = inUtc;
    zone.value = ownZone;
    document.getElementById("zone")?.replaceChildren(ownZone);
  }
  localize(main);
  // A long flow scrolls sideways. Scroll to this page's job when the flow first appears, and when its width changes.
  let shownAtWidth = 0;
  function showOwnJob() {
    const flow = document.getElementById("flow"), here = flow?.querySelector("[aria-current] > rect");
    if (!here || flow.clientWidth === shownAtWidth) return;
    shownAtWidth = flow.clientWidth;
    flow.scrollLeft += here.getBoundingClientRect().right - flow.getBoundingClientRect().right + 24;
  }
  showOwnJob();
  addEventListener("resize", showOwnJob);
  document.addEventListener("refreshed", showOwnJob);
  if ("live" in main.dataset) setTimeout(tick, unfinished ? SOON_MS : EVERY_MS);
})();
