package main

import (
	"flag"
	"log"
	"strings"
)

func main() {
	log.SetFlags(0)
	r := &release{}
	archs := flag.String("archs", "amd64,arm64", "architectures, comma-separated")
	flag.StringVar(&r.root, "root", "../..", "the checkout")
	flag.StringVar(&r.out, "out", "../../dist", "output directory, which must not exist")
	flag.StringVar(&r.version, "version", "", "version of the program, such as v1.2.3")
	flag.StringVar(&r.ldflags, "ldflags", "", "flags for the linker")
	flag.Parse()
	r.archs = strings.Split(*archs, ",")
	if err := r.make(); err != nil {
		log.Fatal("error: ", err)
	}
}
