// Package steps lets one step of a datadriven script have several commands.
package steps
