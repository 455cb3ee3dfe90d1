image: bb:1
greeting: hello
