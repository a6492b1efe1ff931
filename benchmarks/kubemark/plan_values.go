//go:build linux

package main

import (
	"errors"
	"flag"
	"io"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/pebbledash/pebbledash/pkg/flagtext"
)

// parseTyped is like f.Parse, but takes durations as the server does, and says why it refuses a value.
func parseTyped(f *flag.FlagSet, args []string) error {
	typed := flag.NewFlagSet(f.Name(), flag.ContinueOnError)
	typed.SetOutput(io.Discard) // The list of all flags would bury an error.
	f.VisitAll(func(own *flag.Flag) {
		var current any
		if getter, ok := own.Value.(flag.Getter); ok {
			current = getter.Get()
		}
		add := typed.Func
		if _, isSwitch := current.(bool); isSwitch {
			add = typed.BoolFunc
		}
		add(own.Name, "", func(text string) error {
			plain, err := plainValue(current, strings.TrimSpace(text))
			if err != nil {
				return err
			}
			return f.Set(own.Name, plain)
		})
	})
	err := typed.Parse(args)
	if errors.Is(err, flag.ErrHelp) {
		f.SetOutput(os.Stderr)
		f.Usage()
	}
	if err != nil {
		return err
	}
	return f.Parse(append([]string{"--"}, typed.Args()...))
}

// plainValue returns a text in the form that package flag reads, for a flag of the same type as current.
func plainValue(current any, text string) (string, error) {
	switch current.(type) {
	case bool:
		if _, err := strconv.ParseBool(text); err != nil {
			return "", errors.New("write 1 for yes, or 0 for no")
		}
	case int:
		n, err := strconv.Atoi(text)
		if err != nil {
			return "", errors.New("write a whole number in digits, without a unit or separators")
		}
		return strconv.Itoa(n), nil // Package flag would read 010 as 8.
	case float64:
		if x, err := strconv.ParseFloat(text, 64); err != nil || math.IsNaN(x) || math.IsInf(x, 0) {
			return "", errors.New("write a number such as 20 or 0.5, without a unit")
		}
	case time.Duration:
		d, err := flagtext.ParseDuration(text)
		return d.String(), err
	default:
		if strings.HasPrefix(text, "~") || strings.Contains(text, "=~") {
			return "", errors.New("the shell does not expand ~ in this place; write $HOME instead")
		}
	}
	return text, nil
}

// listFlag adds a flag whose repeats add up. The result has the elements with commas between them.
func listFlag(f *flag.FlagSet, name, usage string) *string {
	list := new(string)
	f.Func(name, usage, func(text string) error {
		items, err := flagtext.ParseItems(text)
		for _, item := range items {
			*list = strings.TrimPrefix(*list+","+item.Text, ",")
		}
		return err
	})
	return list
}
