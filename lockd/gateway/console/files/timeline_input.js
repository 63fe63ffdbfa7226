// Zooms, pans and selects on the timeline, with the buttons, the pointer and the keyboard.

import { byId } from "./dom.js";

const DRAG_MIN_PX = 5;
const PAN_FRACTION = 0.25;
const WHEEL_PX_PER_DOUBLING = 200;

/** Connects the input to a chart. `view` returns the period that is shown, or null until the first one has loaded. */
export function timelineInput(chart, { view, moveTo, select, close }) {
  const length = () => view().until - view().from;

  /** Multiplies the length of the period, and keeps the time `fixed` in its place. */
  function zoom(factor, fixed = (view().from + view().until) / 2) {
    moveTo({ from: fixed - (fixed - view().from) * factor, until: fixed + (view().until - fixed) * factor });
  }

  const pan = (ms, start = view()) => moveTo({ from: start.from + ms, until: start.until + ms });
  const offsetOf = (event) =>
    Math.max(0, Math.min(chart.width(), event.clientX - chart.axis.getBoundingClientRect().left));
  const timeAt = (offset) => view().from + (offset / chart.width()) * length();

  const buttons = {
    "zoom-in": () => zoom(0.5),
    "zoom-out": () => zoom(2),
    earlier: () => pan(-PAN_FRACTION * length()),
    later: () => pan(PAN_FRACTION * length()),
  };
  for (const [id, act] of Object.entries(buttons)) byId(id).onclick = () => view() && act();

  // -- the keyboard

  const focus = (bar) => bar?.element.focus();

  function actionOf({ key, shiftKey }, bar) {
    const fixed = bar ? chart.middle(bar) : undefined;
    if (key === "+" || key === "=") return () => zoom(0.5, fixed);
    if (key === "-") return () => zoom(2, fixed);
    if (shiftKey) return { ArrowLeft: buttons.earlier, ArrowRight: buttons.later }[key];
    if (!bar) return null;
    return {
      ArrowLeft: () => focus(chart.along(bar, -1)),
      ArrowRight: () => focus(chart.along(bar, 1)),
      ArrowUp: () => focus(chart.across(bar, -1)),
      ArrowDown: () => focus(chart.across(bar, 1)),
      Home: () => focus(chart.along(bar, -Infinity)),
      End: () => focus(chart.along(bar, Infinity)),
      o: () => bar.element.closest("li").querySelector("a").click(),
    }[key];
  }

  chart.root.addEventListener("keydown", (event) => {
    const act = view() && !event.ctrlKey && !event.metaKey && !event.altKey && actionOf(event, chart.current());
    if (!act) return;
    event.preventDefault();
    act();
  });
  addEventListener("keydown", (event) => event.key === "Escape" && close());

  // -- the pointer

  const brush = byId("brush");
  let drag = null;

  chart.root.addEventListener("pointerdown", (event) => {
    if (!view() || event.button !== 0 || !event.target.closest(".track, #axis")) return;
    drag = { x: event.clientX, offset: offsetOf(event), start: view(), selects: chart.axis.contains(event.target) };
  });
  chart.root.addEventListener("pointermove", (event) => {
    if (drag && !event.buttons) drag = null; // The button was released outside the chart.
    if (!drag || (!drag.hasMoved && Math.abs(event.clientX - drag.x) < DRAG_MIN_PX)) return;
    drag.hasMoved = true;
    chart.root.setPointerCapture(event.pointerId); // The click that ends the drag then selects no bar.
    if (drag.selects) {
      brush.hidden = false;
      brush.style.marginLeft = `${Math.min(drag.offset, offsetOf(event))}px`;
      brush.style.width = `${Math.abs(drag.offset - offsetOf(event))}px`;
    } else {
      pan(((drag.x - event.clientX) / chart.width()) * length(), drag.start);
    }
  });
  for (const type of ["pointerup", "pointercancel"]) {
    chart.root.addEventListener(type, (event) => {
      if (type === "pointerup" && drag?.hasMoved && drag.selects) {
        const times = [drag.offset, offsetOf(event)].map(timeAt);
        moveTo({ from: Math.min(...times), until: Math.max(...times) });
      }
      brush.hidden = true;
      drag = null;
    });
  }
  chart.root.addEventListener("click", (event) => {
    const bar = chart.barAt(event.target);
    if (bar) select(bar);
  });

  // A plain wheel scrolls the page. Browsers report a pinch on a touchpad as a wheel event with Ctrl.
  function wheel(event) {
    const zooms = event.ctrlKey || event.metaKey;
    if (!view() || (!zooms && Math.abs(event.deltaX) <= Math.abs(event.deltaY))) return;
    event.preventDefault();
    if (zooms) zoom(2 ** (event.deltaY / WHEEL_PX_PER_DOUBLING), timeAt(offsetOf(event)));
    else pan((event.deltaX / chart.width()) * length());
  }
  chart.root.addEventListener("wheel", wheel, { passive: false });
}
