"""An alias of the command ``python -m camac_dra.precompile``."""

if __name__ == "__main__":
    from camac_dra.precompile import main

    main()
