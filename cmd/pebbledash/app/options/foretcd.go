package options

import (
	_ "embed" // for etcdNames
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
	cliflag "k8s.io/component-base/cli/flag"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/flagforms"
)

// etcdNames has a line for each flag and each configuration key of etcd 3.4 to 3.7.
//
//go:embed etcdfiles/names.txt
var etcdNames string

func isEtcdFlag(name string) bool {
	line := "\nflag " + name + " "
	return name == "help" || strings.HasPrefix(etcdNames, line[1:]) || strings.Contains(etcdNames, line)
}

func visitFlags(sections cliflag.NamedFlagSets, fn func(*pflag.Flag)) {
	for _, name := range sections.Order {
		sections.FlagSets[name].VisitAll(fn)
	}
}

// OwnFlags returns the flags that etcd does not have, sorted, and each with its dashes.
func OwnFlags() (names []string) {
	visitFlags(New().Flags(), func(flag *pflag.Flag) {
		if !isEtcdFlag(flag.Name) {
			names = append(names, "--"+flag.Name)
		}
	})
	slices.Sort(names)
	return names
}

// ChangesForEtcd says what must change in the flags before etcd starts with them. It returns "" if nothing must.
func (c *CompletedConfig) ChangesForEtcd() string {
	var remove, rewrite []string
	visitFlags(c.Flags, func(flag *pflag.Flag) {
		switch {
		case !flag.Changed:
		case !isEtcdFlag(flag.Name):
			remove = append(remove, "--"+flag.Name)
		case c.valueForEtcd(flag) != "":
			rewrite = append(rewrite, fmt.Sprintf("--%s=%s", flag.Name, c.valueForEtcd(flag)))
		}
	})
	var changes []string
	if len(remove) > 0 {
		changes = append(changes, "remove "+strings.Join(remove, " "))
	}
	if len(rewrite) > 0 {
		changes = append(changes, "write "+strings.Join(rewrite, " "))
	}
	return strings.Join(changes, ", and ")
}

// valueForEtcd returns a flag's value as etcd takes it, or "" if it is already written so.
func (c *CompletedConfig) valueForEtcd(flag *pflag.Flag) string {
	text := flag.Value.String()
	switch {
	case flagforms.WasConverted(flag):
		return text
	case flag.Name == "log-format" && text == "text":
		return "console"
	case flag.Name == "auto-compaction-retention" && strings.Trim(text, "0123456789") != "":
		if _, err := time.ParseDuration(text); err != nil {
			return c.CompactionPeriod.String()
		}
	}
	return ""
}
