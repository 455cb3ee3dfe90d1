// Draws the rows that the relay's terminal emulator sends.

import { h } from './dom.js';

/** The first 16 colours, chosen to be readable on the terminal's dark ground. */
const PALETTE = [
  ...['#1c2c37', '#ff8878', '#7fd88f', '#e9c46a', '#79b8ff', '#d9a0f5', '#6fd6dd', '#d3dee5'],
  ...['#8ba1af', '#ffab9f', '#a4ecb0', '#f7dd94', '#a5d0ff', '#e9c2fb', '#9eebf0', '#ffffff'],
];
const CUBE_END = 232;

/** A colour of xterm's 256, or "#rrggbb", in CSS. */
function cssColour(colour) {
  if (typeof colour !== 'number') return colour;
  if (colour < PALETTE.length) return PALETTE[colour];
  if (colour >= CUBE_END) return `rgb(${Array(3).fill(8 + 10 * (colour - CUBE_END)).join(' ')})`;
  const steps = [36, 6, 1].map(weight => Math.floor((colour - PALETTE.length) / weight) % 6);
  return `rgb(${steps.map(step => (step ? 55 + 40 * step : 0)).join(' ')})`;
}

function span(cell) {
  const classes = ['bold', 'italic', 'underline', 'inverse', 'cursor'].filter(name => cell[name]);
  const colours = ['fg', 'bg'].filter(name => cell[name] !== undefined).map(name => [name, cssColour(cell[name])]);
  return h(['span', ...classes].join('.'), { vars: Object.fromEntries(colours) }, cell.text);
}

/** Applies an update, which has only the rows that changed, to the element that holds the rows. */
export function paint(screen, { rows, height }) {
  while (screen.childElementCount < height) screen.append(h('div'));
  while (screen.childElementCount > height) screen.lastChild.remove();
  for (const [index, cells] of rows) screen.children[index]?.replaceChildren(...cells.map(span));
}
