// Conveniences for selecting jobs. Every page also works without scripts.
const boxes = () => [...document.querySelectorAll("input[type=checkbox][name=job_id]")];

document.addEventListener("change", ({ target }) => {
  const all = document.getElementById("select-all");
  if (!all) return;
  if (target === all) boxes().forEach((box) => (box.checked = all.checked));
  all.checked = boxes().every((box) => box.checked);
});

// A refresh must not move rows while jobs are selected.
for (const name of ["htmx:before:request", "htmx:before:swap"]) {
  document.addEventListener(name, (event) => {
    if (boxes().some((box) => box.checked)) event.preventDefault();
  });
}
