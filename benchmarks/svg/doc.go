// Package svg helps to draw benchmark charts as SVG. It provides a canvas, axes with ticks at round numbers, and a
// colour for each of the compared servers.
package svg
