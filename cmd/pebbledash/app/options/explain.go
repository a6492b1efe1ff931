package options

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// Explain makes an error from fs.Parse more helpful.
func Explain(fs *pflag.FlagSet, err error) error {
	var unknown *pflag.NotExistError
	var invalid *pflag.InvalidValueError
	var number *strconv.NumError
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
		if suggestion := nearest(flagName, names); suggestion != "" {
			return fmt.Errorf("%w; did you mean --%s?", err, suggestion)
		}
	case errors.As(err, &invalid) && errors.As(err, &number):
		return fmt.Errorf("--%s must be %s, not %q", invalid.GetFlag().Name, expectedValue(number), invalid.GetValue())
	}
	return err
}

// expectedValue describes the kind of value that the failed strconv call expected.
func expectedValue(err *strconv.NumError) string {
	switch {
	case errors.Is(err, strconv.ErrRange):
		return "a number closer to 0"
	case err.Func == "ParseBool":
		return "true or false"
	case err.Func == "ParseUint":
		return "a whole number, 0 or more"
	}
	return "a whole number"
}
