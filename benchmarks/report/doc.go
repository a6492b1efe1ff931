// Package report reads saved results, and plots them.
//
//	headline.go   the overview: the main figures, divided by etcd's
//	chart.go      the chart of one metric, as dots or curves
//	page.go       the HTML page: its sections, and the results that each shows
package report
