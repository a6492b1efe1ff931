// Package report reads saved results, checks them against the goals, and plots them.
//
//	goals.go      the goals, and where to find each goal's measurement in the results
//	verdict.go    judges the goals, and prints the verdicts
//	goalchart.go  the chart of the verdicts
//	chart.go      the chart of one metric, as dots or curves
//	page.go       the HTML page: its sections, and the results that each shows
package report
