// Package report reads saved results, checks them against the goals, and plots them.
package report
