package options

import (
	"errors"
	"fmt"
	"math/big"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// Explain makes an error from fs.Parse more helpful.
func Explain(fs *pflag.FlagSet, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	switch {
	case errors.As(err, &unknown):
		var names []string
		fs.VisitAll(func(f *pflag.Flag) {
			if !f.Hidden {
				names = append(names, f.Name)
			}
		})
		flagName := unknown.GetSpecifiedName()
		// etcd accepts -name for --name. So the user might have meant a long flag, even with a single dash.
		if short := unknown.GetSpecifiedShortnames(); short != "" {
			flagName, _, _ = strings.Cut(short, "=")
		}
		if slices.Contains(formatFlags(), flagName) {
			if fs.Lookup("write-out") == nil {
				return fmt.Errorf("%w; this command has only one format", err)
			}
			return fmt.Errorf("%w; choose the format as in etcdctl, with -w or --write-out, as in -w json", err)
		}
		if suggestion := nearest(flagName, names); suggestion != "" {
			return fmt.Errorf("%w; did you mean --%s?", err, suggestion)
		}
	case errors.As(err, &invalid):
		if expected := expectedValue(invalid); expected != "" {
			return fmt.Errorf("--%s must be %s, not %q", invalid.GetFlag().Name, expected, invalid.GetValue())
		}
	}
	return err
}

// formatFlags returns the flags with which kubectl and etcdctl choose a format, without their dashes.
func formatFlags() []string {
	return []string{"o", "ojson", "oyaml", "owide", "output", "w", "wjson", "write-out"}
}

// expectedValue describes the value that a flag for a boolean or an integer takes. pflag's own error calls a number that is out
// of range no integer. expectedValue returns "" for other flags, and if a unit was wrong.
func expectedValue(err *pflag.InvalidValueError) string {
	kind := err.GetFlag().Value.Type()
	isUnsigned := strings.HasPrefix(kind, "uint")
	number, isNumber := new(big.Int).SetString(strings.TrimSpace(err.GetValue()), 0)
	switch {
	case kind == "bool":
		return "true or false"
	case !strings.HasSuffix(err.Error(), " integer"):
		return ""
	case isUnsigned && (!isNumber || number.Sign() < 0):
		return "a whole number, 0 or more"
	case isNumber:
		return "a number closer to 0"
	}
	return "a whole number"
}
