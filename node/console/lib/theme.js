/** The colour scheme follows the system unless the operator has chosen the other one. */

const STORAGE_KEY = 'quorate.theme';
const root = document.documentElement;

export function restoreTheme() {
  root.dataset.theme = localStorage.getItem(STORAGE_KEY) ?? 'system';
}

export function toggleTheme() {
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const opposite = system === 'dark' ? 'light' : 'dark';
  localStorage.setItem(STORAGE_KEY, root.dataset.theme === opposite ? 'system' : opposite);
  restoreTheme();
}
