// Package notify wakes the goroutines that wait for a change. All methods may be called concurrently.
package notify
