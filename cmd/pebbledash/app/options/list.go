package options

import (
	"encoding/csv"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// ListVar adds a comma-separated list flag whose repeats add up. An element with a comma needs quotation marks.
func ListVar(fs *pflag.FlagSet, values *[]string, name string, standard []string, usage string) {
	*values = standard
	fs.Var(&list{values: values}, name, usage)
}

// etcdListVar is like ListVar, but a repeat replaces the list, as in etcd.
func etcdListVar(fs *pflag.FlagSet, values *[]string, name, usage string) {
	fs.Var(flagforms.Replacing(&list{values: values, replaces: true}), name, usage)
}

type list struct {
	values *[]string
	// replaces is set if each value replaces the list. Otherwise only the first one does.
	replaces bool
	changed  bool
}

// Set implements pflag.Value.
func (l *list) Set(s string) error {
	elements, err := elementsOf(s)
	if err != nil {
		return err
	}
	if l.replaces || !l.changed {
		*l.values = nil
	}
	l.changed = true
	*l.values = append(*l.values, elements...)
	return nil
}

// String implements pflag.Value. It returns "" for an empty list, so that --help shows no default.
func (l *list) String() string {
	if l.values == nil || len(*l.values) == 0 { // pflag also calls String on a zero value.
		return ""
	}
	return "[" + strings.Join(*l.values, ",") + "]"
}

// Type implements pflag.Value.
func (l *list) Type() string { return "strings" }

func elementsOf(s string) ([]string, error) {
	r := csv.NewReader(strings.NewReader(s))
	r.TrimLeadingSpace = true
	r.FieldsPerRecord = -1
	lines, err := r.ReadAll()
	if err != nil {
		return nil, err
	}
	var elements []string
	for _, e := range slices.Concat(lines...) {
		if e = strings.TrimSpace(e); e != "" {
			elements = append(elements, e)
		}
	}
	return elements, nil
}
