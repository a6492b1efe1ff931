package options

import (
	"strings"

	"github.com/spf13/pflag"
)

// DoubleDash rewrites long flags such as -name=a to --name=a. etcd accepts both forms, but pflag does not.
func DoubleDash(fs *pflag.FlagSet, args []string) []string {
	out := make([]string, 0, len(args))
	for i := 0; i < len(args); i++ {
		arg := args[i]
		if arg == "--" {
			return append(out, args[i:]...)
		}
		name, _, hasValue := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		flag := fs.Lookup(name)
		if flag != nil && strings.HasPrefix(arg, "-") && !strings.HasPrefix(arg, "--") {
			arg = "-" + arg
		}
		out = append(out, arg)
		// The next argument is the flag's value, even if it looks like a flag.
		if flag != nil && strings.HasPrefix(arg, "--") && !hasValue && flag.NoOptDefVal == "" && i+1 < len(args) {
			i++
			out = append(out, args[i])
		}
	}
	return out
}
