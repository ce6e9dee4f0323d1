# For `ray job submit --runtime-env`: uploads the current folder, which may hold up to 100 MiB.
# Ray itself leaves out .venv, venv and what the folder's .gitignore and .rayignore files list.
working_dir: .
excludes:
  - ".?*"  # hidden files; ".*" would match the folder itself
  - /runs/
  - site-packages/  # the bulk of any other virtual environment
  # Keys and credentials, in any capitalisation. To send one, add "!NAME" at the end.
  - "*.[pP][eE][mM]"
  - "*.[kK][eE][yY]"
  - "*.[kK][eE][yY].*"
  - "*.[pP]8"
  - "*.[pP]12"
  - "*.[pP][fF][xX]"
  - "*.[pP][pP][kK]"
  - "*.[jJ][kK][sS]"
  - "*.[kK][eE][yY][sS][tT][oO][rR][eE]"
  - "*.[kK][eE][yY][tT][aA][bB]"
  - "*.[kK][dD][bB][xX]"
  - "[iI][dD]_[rR][sS][aA]*"
  - "[iI][dD]_[dD][sS][aA]*"
  - "[iI][dD]_[eE][cC][dD][sS][aA]*"
  - "[iI][dD]_[eE][dD]25519*"
  - "*_[kK][eE][yY]"
  - "*[pP][rR][iI][vV][aA][tT][eE]_[kK][eE][yY]*"
  - "[aA][pP][iI]_[kK][eE][yY]*"
  - "[kK][eE][yY].[jJ][sS][oO][nN]"
  - "*[cC][rR][eE][dD][eE][nN][tT][iI][aA][lL][sS]*"
  - "[sS][eE][cC][rR][eE][tT].*"
  - "[sS][eE][cC][rR][eE][tT][sS].*"
  - "[cC][lL][iI][eE][nN][tT]_[sS][eE][cC][rR][eE][tT]*"
  - "[tT][oO][kK][eE][nN].*"
  - "[aA][uU][tT][hH]_[tT][oO][kK][eE][nN]"
  - "*.[eE][nN][vV]"
  - "_[nN][eE][tT][rR][cC]"
  - "[sS][eE][rR][vV][iI][cC][eE]*[aA][cC][cC][oO][uU][nN][tT]*.[jJ][sS][oO][nN]"
  - "*[aA][cC][cC][eE][sS][sS][kK][eE][yY][sS].[cC][sS][vV]"
  - "[rR][oO][oO][tT][kK][eE][yY].[cC][sS][vV]"
  - "[kK][aA][gG][gG][lL][eE].[jJ][sS][oO][nN]"
  - "[kK][uU][bB][eE][cC][oO][nN][fF][iI][gG]*"
  - "*.[tT][fF][sS][tT][aA][tT][eE]*"
  - "[rR][aA][yY]_[bB][oO][oO][tT][sS][tT][rR][aA][pP]_*"
  - "[sS][eE][cC][rR][eE][tT][sS]/"
  - "!**/camac_dra/**/credentials.py"
