// Package svg draws charts: a canvas, scales with round ticks, and the colours of servers.
package svg
