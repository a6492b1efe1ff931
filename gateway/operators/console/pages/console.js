"use strict";

// The overview polls the state and plots its rates.
const interval = 2000;
const points = 60;

const number = (n) => Math.round(n).toLocaleString("en").replaceAll(",", "\u202f");
const size = (n) => {
  if (n < 10) return n + " B";
  const e = Math.floor(Math.log2(n) / 10);
  const value = Math.round((n / 2 ** (10 * e)) * 10) / 10;
  return value.toFixed(value < 10 ? 1 : 0) + " " + ["B", "KiB", "MiB", "GiB", "TiB", "PiB"][e];
};
const at = (state, path) => path.split(".").reduce((o, name) => (o ? o[name] : undefined), state);

const two = (n) => String(n).padStart(2, "0");
const day = (t) => [t.getFullYear(), two(t.getMonth() + 1), two(t.getDate())].join("-");
const clock = (t) => [t.getHours(), t.getMinutes(), t.getSeconds()].map(two).join(":");

// poll fetches data, and updates the warning that the member is cut off.
const poll = async (url, options) => {
  const answer = await fetch(url, options);
  if (!answer.ok) throw new Error(await answer.text());
  document.getElementById("stale").hidden = answer.headers.get("Pebbledash-Stale") !== "true";
  return answer;
};

const series = {};
const remember = (name, value) => {
  const values = (series[name] ||= []);
  values.push(value);
  if (values.length > points) values.shift();
  return values;
};
// The newest value is at the right, so that plots line up.
const plot = (svg, values) => {
  const most = Math.max(...values, 1e-9);
  const line = values.map((v, i) => (i ? "L" : "M") + (points - values.length + i) + " " + (30 - (28 * v) / most).toFixed(1)).join("");
  svg.setAttribute("viewBox", "0 0 " + (points - 1) + " 32");
  svg.setAttribute("preserveAspectRatio", "none");
  const path = svg.firstChild || svg.appendChild(document.createElementNS("http://www.w3.org/2000/svg", "path"));
  path.setAttribute("d", line);
};

// tell shows findings that the member has rendered. It replaces only what has changed, because screen readers announce
// every replacement, and the reader may have selected some text.
const tell = (element, html) => {
  if (!element) return;
  const fresh = Object.assign(document.createElement("div"), { innerHTML: html });
  const patch = (old, now) => {
    if (old.innerHTML === now.innerHTML) return;
    if (old.children.length !== now.children.length || !old.matches("div, p")) return old.replaceChildren(...now.childNodes);
    [...now.children].forEach((child, i) => {
      if (old.children[i].className !== child.className) old.children[i].className = child.className;
      patch(old.children[i], child);
    });
  };
  patch(element, fresh);
};

const banner = document.getElementById("banner");
const health = document.getElementById("health");

// follow keeps the banner and the findings true. It passes each state to show, or nothing if the member has not sent one.
const follow = (show) => {
  let seen = new Date();
  const look = async () => {
    let state;
    try {
      state = await (await poll("/console/state", { signal: AbortSignal.timeout(3 * interval) })).json();
    } catch {
      const [what, advice] = banner
        ? ["This mirror does not answer.", "It last did at " + clock(seen) + ". Look at its log."]
        : ["This member does not answer.", "This page is from " + clock(seen) + ". Look at another member's console."];
      if (banner) tell(health, "");
      tell(banner || health, `<p class="bad"><strong>${what}</strong> <span>${advice}</span></p>`);
      return show();
    }
    seen = new Date();
    tell(banner, state.bannerHTML);
    tell(health, state.healthHTML);
    show(state);
  };
  const again = () => {
    const next = () => setTimeout(again, interval);
    document.hidden ? next() : look().then(next, next);
  };
  again();
};

const overview = () => {
  let before, when;
  follow((state) => {
    if (!state) {
      before = undefined;
      return;
    }
    const now = performance.now();
    for (const e of document.querySelectorAll("[data-number]")) e.textContent = number(at(state, e.dataset.number) || 0);
    for (const e of document.querySelectorAll("[data-text]")) e.textContent = at(state, e.dataset.text) || "";
    for (const e of document.querySelectorAll("[data-cell]")) {
      const cell = at(state, e.dataset.cell) || { text: "–", level: "" };
      [e.textContent, e.className] = [cell.text, cell.level];
    }
    for (const e of document.querySelectorAll("[data-size]")) e.textContent = size(at(state, e.dataset.size) || 0);
    if (before) {
      const seconds = (now - when) / 1000;
      const rate = (path) => Math.max(0, ((at(state, path) || 0) - (at(before, path) || 0)) / seconds);
      for (const e of document.querySelectorAll("[data-rate]")) e.textContent = number(rate(e.dataset.rate));
      const syncs = state.syncs - before.syncs;
      const latency = syncs > 0 ? (1000 * (state.syncSeconds - before.syncSeconds)) / syncs : 0;
      for (const e of document.querySelectorAll("[data-latency]")) e.textContent = syncs > 0 ? latency.toFixed(1) + " ms" : "none now";
      for (const svg of document.querySelectorAll("[data-plot]")) {
        const name = svg.dataset.plot;
        plot(svg, remember(name, name === "latency" ? latency : rate(name)));
      }
      for (const e of document.querySelectorAll("[data-most]")) {
        const most = Math.max(...series[e.dataset.most]);
        e.textContent = "at most " + (e.dataset.most === "latency" ? most.toFixed(1) + " ms" : number(most));
      }
    }
    before = state;
    when = now;
  });
};

// The live page polls for the changes since its last request.
const maxRows = 500;

const live = (table) => {
  const body = table.tBodies[0];
  const note = document.getElementById("note");
  const pause = document.getElementById("pause");
  let from = table.dataset.next;
  let paused = false;
  pause.addEventListener("click", () => {
    paused = !paused;
    pause.setAttribute("aria-pressed", paused);
  });
  const say = (text) => {
    if (note.textContent !== text) note.textContent = text;
  };
  const link = (page, key) => {
    const a = document.createElement("a");
    a.textContent = key;
    a.href = "/console/" + page + "?" + new URLSearchParams({ key });
    return a;
  };
  const row = (kind, cells) => {
    const tr = body.insertRow(0);
    for (const cell of cells) tr.insertCell().append(cell);
    tr.cells[1].className = kind;
    tr.cells[3].className = tr.cells[4].className = "n more";
    while (body.rows.length > maxRows) body.deleteRow(-1);
  };
  const look = async () => {
    const { prefix, namespace, name, all = "" } = table.dataset;
    const answer = await poll("/console/live/changes?" + new URLSearchParams({ prefix, namespace, name, all, from }));
    const { changes, next, missed, cut } = await answer.json();
    if (paused) return false; // Pause was pressed during the request.
    if (missed) row("", ["", "", "Some changes were compacted before they could be shown.", "", ""]);
    if (body.rows.length + changes.length) say("");
    for (const c of changes) {
      const time = c.millis ? day(new Date(c.millis)) + " " + clock(new Date(c.millis)) : "time unknown";
      const isGone = c.kind === "deleted";
      row(c.kind, [time, c.kind, link(isGone ? "versions" : "object", c.key), isGone ? "" : number(c.bytes), number(c.revision)]);
    }
    if (cut) row("", ["", "", "Some changes of this revision are not shown.", "", ""]);
    from = next;
    return changes.length > 0;
  };
  const again = () => {
    const next = (more) => setTimeout(again, more === true ? 100 : 1000);
    const failed = (err) => {
      say("Updates have stopped: " + (err instanceof TypeError ? "this member does not answer." : err.message));
      next();
    };
    paused || document.hidden ? next() : look().then(next, failed);
  };
  again();
};

const changes = document.getElementById("changes");
if (changes) live(changes);
if (health) overview();
else if (banner) follow(() => {});

// Times are shown in the browser's time zone, and forms send that zone.
for (const e of document.querySelectorAll("time")) {
  const t = new Date(e.dateTime);
  e.title = e.textContent;
  e.textContent = day(t) + " " + clock(t);
}
for (const e of document.querySelectorAll("[name=zone]")) {
  e.value = new Date().getTimezoneOffset();
  // Another day may have another offset, because of daylight saving time. So the browser converts dates.
  e.form.addEventListener("formdata", ({ formData }) => {
    for (const name of ["at", "from", "to"]) {
      const [, date, time = "00:00"] = /^\s*(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d(?::\d\d)?))?\s*$/.exec(formData.get(name)) || [];
      const t = new Date(date + "T" + time);
      if (day(t) === date) formData.set(name, t.toISOString().replace(".000", ""));
    }
  });
}

for (const button of document.querySelectorAll("[data-copy]")) {
  if (!navigator.clipboard) break;
  button.hidden = false;
  button.addEventListener("click", async () => {
    await navigator.clipboard.writeText(button.previousElementSibling.textContent);
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), 2000);
  });
}

// A page that is not ready polls until it is, and then reloads.
const waiting = (ms) =>
  setTimeout(async () => {
    try {
      const page = await (await fetch(location.href)).text();
      if (!page.includes("data-again>")) return location.reload();
    } catch {
      // The next try may succeed.
    }
    waiting(1000);
  }, ms);
if (document.querySelector("[data-again]")) waiting(200);
