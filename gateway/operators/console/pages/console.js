"use strict";

// The member renders all that a page shows. To update an open page, the script loads it again and copies the differences.
// It adds only what the member cannot know: local times, rates between two loads, and why a load has failed.
const home = "/console/";
const interval = 2000;
const points = 60;

const number = (n) => Math.round(n).toLocaleString("en").replaceAll(",", "\u202f");
const two = (n) => String(n).padStart(2, "0");
const day = (t) => [t.getFullYear(), two(t.getMonth() + 1), two(t.getDate())].join("-");
const clock = (t) => [t.getHours(), t.getMinutes(), t.getSeconds()].map(two).join(":");
const element = (tag, properties, ...children) => {
  const e = Object.assign(document.createElement(tag), properties);
  e.append(...children);
  return e;
};

// localize shows times in the browser's time zone.
const localize = (page) => {
  for (const e of page.querySelectorAll("time")) {
    const t = new Date(e.dateTime);
    e.title = e.textContent;
    e.textContent = day(t) + " " + clock(t);
  }
  // Only a page from DOMParser has elements in there.
  for (const e of page.querySelectorAll("noscript")) e.remove();
  return page;
};

const isMirror = () => document.querySelector("#banner p") !== null;
// "pebbledash console" puts a secret path before the pages.
const isProxied = home.lastIndexOf("/", home.length - 2) > 0;

// load returns { page }, or else { what, why } of the failure. isFinal means that another try is pointless.
const load = async (path) => {
  const server = isMirror() ? "This mirror" : "This member";
  const silent = server + " does not answer.";
  const advice = isMirror() ? "Look at its log." : "Look at another member's console.";
  let answer, text;
  try {
    // A relative URL would inherit a password from the page's URL, which fetch refuses.
    answer = await fetch(location.origin + path, { headers: { "X-Requested-With": "fetch" }, signal: AbortSignal.timeout(3 * interval) });
    text = await answer.text();
  } catch (err) {
    if (isProxied && err instanceof TypeError) return { what: '"pebbledash console" has ended.', why: "Run it again, and open its link." };
    return { what: silent, why: advice };
  }
  const page = answer.headers.get("Content-Type")?.startsWith("text/html") && new DOMParser().parseFromString(text, "text/html");
  if (answer.ok && page && page.getElementById("banner")) return { page: localize(page) };
  const reason = (page ? page.querySelector(".said")?.textContent : text.trim()) || "HTTP status " + answer.status;
  const why = reason[0].toUpperCase() + reason.slice(1).replace(/\.?$/, ".");
  switch (answer.status) {
    case 401:
      return {
        what: server + " does not accept your login.",
        why: why + (isProxied ? ' Run "pebbledash console" with valid credentials.' : " Load the page again to log in."),
        isFinal: true, // Each try would count as a guess of the password.
      };
    case 502:
      return { what: silent, why: why + " " + advice };
    default:
      return { what: server + " cannot update the page.", why };
  }
};

// patch makes a node equal to a fresh one. It keeps what has not changed, because screen readers announce every replacement,
// and the reader may have selected some text or focused a link.
const patch = (old, fresh) => {
  if (old.isEqualNode(fresh)) return;
  if (old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.nodeType !== Node.ELEMENT_NODE) return void (old.nodeValue = fresh.nodeValue);
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const children = [...fresh.childNodes];
  while (old.childNodes.length > children.length) old.lastChild.remove();
  children.forEach((child, i) => (i < old.childNodes.length ? patch(old.childNodes[i], child) : old.append(child)));
};
const patchPart = (id, page) => patch(document.getElementById(id), page.getElementById(id));

// repeat calls look while the page is visible. look returns the time until the next call, or nothing to end.
const repeat = (look, ms) =>
  setTimeout(async () => {
    const next = document.hidden ? ms : await look();
    if (next) repeat(look, next);
  }, ms);

// follow loads a page again and again, and passes it to show. A failure takes the place of the banner or the findings.
const follow = (path, show) => {
  let seen = new Date();
  repeat(async () => {
    const { page, what, why, isFinal } = await load(path);
    if (page) {
      seen = new Date();
      show(page);
      return interval;
    }
    series.clear();
    const health = document.getElementById("health");
    const place = isMirror() || !health ? document.getElementById("banner") : health;
    if (place !== health) health?.replaceChildren();
    const fresh = place.cloneNode();
    const when = "The last update was at " + day(seen) + " " + clock(seen) + ". ";
    fresh.append(element("p", { className: "bad" }, element("strong", {}, what), " ", element("span", {}, when + why)));
    patch(place, fresh);
    return !isFinal && interval;
  }, interval);
};

// addRates fills in the plots of a page. An element with data-plot has a total, whose increase is shown per second. If it
// also has a count, the total is a duration, and the plot shows its mean.
const series = new Map();
const addRates = (page) => {
  for (const e of page.querySelectorAll("[data-plot]")) {
    const isMean = "count" in e.dataset;
    const before = series.get(e.dataset.plot);
    const now = { total: Number(e.dataset.total), count: isMean ? Number(e.dataset.count) : performance.now(), values: [] };
    series.set(e.dataset.plot, now);
    if (!before) continue;
    const count = now.count - before.count;
    const rate = count > 0 ? Math.max(0, (1000 * (now.total - before.total)) / count) : 0;
    const values = (now.values = [...before.values, rate].slice(-points));
    const most = Math.max(...values, 1e-9);
    const format = isMean ? (ms) => ms.toFixed(1) + " ms" : number;
    e.querySelector("[data-rate]").textContent = count > 0 ? format(rate) : "none now";
    e.querySelector("[data-most]")?.replaceChildren("at most " + format(most));
    // The newest value is at the right, so that plots line up.
    const line = values.map((v, i) => (i ? "L" : "M") + (points - values.length + i) + " " + (30 - (28 * v) / most).toFixed(1));
    e.querySelector("path").setAttribute("d", line.join(""));
  }
  return page;
};

// The live page loads the changes since its last request, and puts their rows on top.
const maxRows = 500;

const live = (table) => {
  const body = table.tBodies[0];
  const note = document.getElementById("note");
  const pause = document.getElementById("pause");
  let from = table.dataset.next;
  let isPaused = false;
  let normalNote = note.textContent;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.setAttribute("aria-pressed", isPaused);
  });
  const say = (text) => {
    if (note.textContent !== text) note.textContent = text;
  };
  repeat(async () => {
    if (isPaused) return 1000;
    const { prefix, namespace, name, all = "" } = table.dataset;
    const { page, what, why, isFinal } = await load(home + "live/changes?" + new URLSearchParams({ prefix, namespace, name, all, from }));
    if (!page) {
      say("Updates have stopped. " + what + " " + why);
      return !isFinal && 1000;
    }
    if (isPaused) return 1000; // Pause was pressed during the request.
    const fresh = page.getElementById("changes");
    const rows = [...fresh.tBodies[0].rows];
    from = fresh.dataset.next;
    body.prepend(...rows);
    while (body.rows.length > maxRows) body.deleteRow(-1);
    if (rows.length) normalNote = "";
    say(normalNote);
    patchPart("stale", page);
    return rows.length ? 100 : 1000;
  }, 100);
};

localize(document);
const changes = document.getElementById("changes");
if (changes) live(changes);
if (document.querySelector("[data-follow]")) {
  addRates(document);
  follow(location.pathname + location.search, (page) => patch(document.body, addRates(page).body));
} else if (isMirror()) {
  follow(home + "state", (page) => patchPart("banner", page));
}

// A page that is not ready polls until the member has something else to say, and then reloads.
if (document.querySelector("[data-again]")) {
  repeat(async () => {
    const { page, what, why, isFinal } = await load(location.pathname + location.search);
    if (page && !page.querySelector("[data-again]")) return location.reload();
    const status = document.querySelector("[data-again]");
    if (page) patch(status, page.querySelector("[data-again]"));
    else status.textContent = what + " " + why;
    return !isFinal && 1000;
  }, 200);
}

// Forms send the browser's time zone.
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
